//! The headers that name the two ends of a call, and the caller's history (`proto/quorate/peer.proto`).

use histories::{Call, Claim, History, HistoryId, Origin, Pedigree, Standing};
use prost::Message;
use proto::peer as pb;
use proto::peer::claim::{Origin as WireOrigin, Standing as WireStanding};
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

/// The header with the cluster's id.
const CLUSTER_HEADER: &str = "quorate-cluster";
/// The header with the caller's member id.
const FROM_HEADER: &str = "quorate-from";
/// The header with the member id of the receiver. Only a caller of history 0, or one without an id, sends it.
const TO_HEADER: &str = "quorate-to";
const CLAIM_HEADER: &str = "quorate-claim-bin";

/// The headers of a call.
pub fn headers_of(Call { cluster_id, from, to, url, client_url, claim }: Call) -> MetadataMap {
    let mut headers = MetadataMap::new();
    headers.insert(CLUSTER_HEADER, hexadecimal(cluster_id));
    headers.insert(FROM_HEADER, hexadecimal(from));
    // Release 1.0.0-rc.2 would follow any history. But it refuses a call without this header.
    if claim.pedigree == Pedigree::ZERO || from == 0 {
        headers.insert(TO_HEADER, hexadecimal(to));
    }
    insert(&mut headers, &pb::Claim { to, url, client_url, ..from_claim(&claim) });
    headers
}

/// The call with these headers.
///
/// # Errors
/// If a header is missing or invalid.
pub fn call_of(headers: &MetadataMap) -> Result<Call, Status> {
    let cluster_id = id(headers, CLUSTER_HEADER)?;
    let from = id(headers, FROM_HEADER)?;
    let Some(sent) = decode(headers)? else {
        let to = id(headers, TO_HEADER)?;
        return Ok(Call {
            cluster_id,
            from,
            to,
            url: String::new(),
            client_url: String::new(),
            claim: Claim::MISSING,
        });
    };
    let claim = to_claim(&sent);
    Ok(Call { cluster_id, from, to: sent.to, url: sent.url, client_url: sent.client_url, claim })
}

/// The refusal of a call from another history.
pub(super) fn refusal(text: String, own: &Claim) -> Status {
    let mut refusal = Status::failed_precondition(text);
    insert(refusal.metadata_mut(), &from_claim(own));
    refusal
}

fn insert(headers: &mut MetadataMap, claim: &pb::Claim) {
    headers.insert_bin(CLAIM_HEADER, MetadataValue::from_bytes(&claim.encode_to_vec()));
}

fn from_claim(claim: &Claim) -> pb::Claim {
    let (origin, checksum) = match claim.pedigree.origin {
        Origin::Unknown => (WireOrigin::Unknown, 0),
        Origin::Empty => (WireOrigin::Empty, 0),
        Origin::Restore(checksum) => (WireOrigin::Restore, checksum),
        Origin::Force => (WireOrigin::Force, 0),
        Origin::Etcd => (WireOrigin::Etcd, 0),
    };
    let standing = match claim.receiver {
        Standing::New => WireStanding::New,
        Standing::HasRun => WireStanding::HasRun,
        Standing::Removed => WireStanding::Removed,
    };
    pb::Claim {
        history: claim.pedigree.id().map(|id| id.0),
        since: claim.pedigree.history.map_or(0, |history| history.since),
        origin: origin.into(),
        checksum,
        leads: claim.leads,
        standing: standing.into(),
        ..pb::Claim::default()
    }
}

/// The claim in a refusal for another history. `None`: it is another error.
pub(super) fn of_refusal(refusal: &Status) -> Option<Claim> {
    decode(refusal.metadata()).ok()?.as_ref().map(to_claim)
}

fn decode(headers: &MetadataMap) -> Result<Option<pb::Claim>, Status> {
    let Some(header) = headers.get_bin(CLAIM_HEADER) else { return Ok(None) };
    let claim = header.to_bytes().ok().and_then(|bytes| pb::Claim::decode(bytes).ok());
    claim.map(Some).ok_or_else(|| Status::unauthenticated(format!("the header {CLAIM_HEADER} is invalid")))
}

fn to_claim(sent: &pb::Claim) -> Claim {
    let origin = match sent.origin() {
        WireOrigin::Unknown => Origin::Unknown,
        WireOrigin::Empty => Origin::Empty,
        WireOrigin::Restore => Origin::Restore(sent.checksum),
        WireOrigin::Force => Origin::Force,
        WireOrigin::Etcd => Origin::Etcd,
    };
    let receiver = match sent.standing() {
        WireStanding::New => Standing::New,
        WireStanding::HasRun => Standing::HasRun,
        WireStanding::Removed => Standing::Removed,
    };
    let history = sent.history.map(|id| History { id: HistoryId(id), since: sent.since });
    Claim { pedigree: Pedigree { history, origin }, leads: sent.leads, receiver }
}

fn hexadecimal(id: u64) -> MetadataValue<tonic::metadata::Ascii> {
    format!("{id:x}").parse().expect("hexadecimal digits are ASCII")
}

fn id(headers: &MetadataMap, name: &str) -> Result<u64, Status> {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    let id = value.and_then(|text| u64::from_str_radix(text, 16).ok());
    id.ok_or_else(|| Status::unauthenticated(format!("a peer must send the header {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_read_as_it_was_sent_and_only_history_zero_suits_the_last_release() {
        let origins = [Origin::Empty, Origin::Restore(7), Origin::Force, Origin::Etcd];
        let others = [origins.map(Pedigree::draw), origins.map(Pedigree::newcomer)];
        for pedigree in others.into_iter().flatten().chain([Pedigree::ZERO]) {
            for receiver in [Standing::New, Standing::HasRun, Standing::Removed] {
                let claim = Claim { pedigree, leads: true, receiver };
                let call = Call {
                    cluster_id: 1,
                    from: 2,
                    to: 3,
                    url: "http://ü:1".to_owned(),
                    client_url: "http://c:1".to_owned(),
                    claim,
                };
                let headers = headers_of(call.clone());
                assert_eq!(call_of(&headers).unwrap(), call);
                assert_eq!(headers.contains_key(TO_HEADER), pedigree == Pedigree::ZERO);
            }
        }
    }
}
