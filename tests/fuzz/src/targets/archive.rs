//! The objects of the archive, and their names.
//!
//! Input: a byte for the mode, then a name, or an object from one of its layers on. The target adds the outer layers:
//! compression and digest.
//!
//! Laws
//!  1. The entries of an object are consecutive.
//!  2. Objects and names read back after they are written again.
//!  3. An object without its last byte is refused.

use std::io::{Read as _, Write as _};

use archive::marks::{End, Fact, Mark, Origin, Start};
use archive::{Base, Branch, Log, Moment, Part, Suffix};
use lz4_flex::frame::{FrameDecoder, FrameEncoder};
use numbering::LogIndex;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use state::{Entry, EntryBody, LogId, Node};

use crate::input::{Input, sample};

// The modes.
const CONTENT: u8 = 0;
const WITHOUT_DIGEST: u8 = 1;
const WHOLE: u8 = 2;
const NAME: u8 = 3;

const MAGIC: &[u8; 8] = b"QUORLOG2";
const MAGIC_DEFLATE: &[u8; 8] = b"QUORLOG1";

pub fn run(input: &[u8]) {
    let mut input = Input(input);
    let object = match input.byte() % 4 {
        CONTENT => {
            let mut encoder = FrameEncoder::new(MAGIC.to_vec());
            encoder.write_all(input.0).expect("a vector");
            with_digest(&encoder.finish().expect("a vector"))
        }
        WITHOUT_DIGEST => with_digest(input.0),
        WHOLE => input.0.to_vec(),
        _ => return names(&String::from_utf8_lossy(input.0)),
    };
    let Ok(part) = Part::decode(&object) else { return };
    assert!(
        part.entries
            .iter()
            .map(|entry| entry.log_id.index.get() - part.first())
            .eq(0..part.entries.len() as u64)
    );
    assert!(Part::decode(&object[..object.len() - 1]).is_err());
    assert_eq!(Part::decode(&part.clone().encode()), Ok(part));
}

fn with_digest(bytes: &[u8]) -> Vec<u8> {
    [bytes, digest(&SHA256, bytes).as_ref()].concat()
}

fn names(name: &str) {
    Base::parse(name).inspect(|base| assert_eq!(Base::parse(&base.to_string()), Some(*base)));
    Log::parse(name).inspect(|log| assert_eq!(Log::parse(&log.to_string()), Some(*log)));
    Mark::parse(name).inspect(|mark| assert_eq!(Mark::parse(&mark.to_string()), Some(*mark)));
}

pub fn samples() -> Vec<Vec<u8>> {
    let branch = Branch { cluster_id: 7, id: u64::MAX };
    let at = Moment { index: 6, revision: 2, time: 1 << 40 };
    let mut samples = vec![
        sample(&[NAME], [Base { branch, at }.to_string()]),
        sample(&[NAME], [Log { branch, base: 3, first: 4, end: at, suffix: Suffix::Entries }.to_string()]),
    ];
    for fact in [
        Fact::End(End { index: 6, time: at.time }),
        Fact::Origin(Origin::After(1), Start { revision: 2, time: at.time }),
    ] {
        samples.push(sample(&[NAME], [Mark { branch, fact }.to_string()]));
    }
    for first in [4, 1 << 63] {
        let node = Node { id: 7, name: "m".into(), peer_urls: vec!["http://m:2380".into()], learner: true };
        let members = EntryBody::Membership { opaque: "raft".into(), nodes: vec![node] };
        let bodies = [EntryBody::Blank, EntryBody::Command("put put put put".into()), members];
        let entries = (first..)
            .zip(bodies)
            .map(|(index, body)| Entry { log_id: LogId { term: 2, index: LogIndex::new(index) }, body });
        let object = Part::new(branch, entries.collect(), vec![at]).encode();
        let covered = &object[..object.len() - SHA256_OUTPUT_LEN];
        let mut content = Vec::new();
        FrameDecoder::new(&covered[MAGIC.len()..]).read_to_end(&mut content).expect("our own object");
        let mut deflated =
            flate2::write::DeflateEncoder::new(MAGIC_DEFLATE.to_vec(), flate2::Compression::fast());
        deflated.write_all(&content).expect("a vector");
        samples.extend([
            sample(&[CONTENT], [content]),
            sample(&[WITHOUT_DIGEST], [covered]),
            sample(&[WITHOUT_DIGEST], deflated.finish()),
            sample(&[WHOLE], [&object]),
        ]);
    }
    samples
}
