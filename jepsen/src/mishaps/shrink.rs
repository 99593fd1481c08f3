//! Shortens a script while it still shows its fault.

use futures::future::join_all;

use super::script::Script;

/// Leaves out steps and settings until the fault needs each remaining one. `shows` runs a script.
///
/// A run takes long and mostly waits. So each round runs all its candidates at the same time.
pub async fn shrink(mut script: Script, shows: impl AsyncFn(&Script) -> bool) -> Script {
    loop {
        let cuts: Vec<Cut> = cuts(&script).filter(|cut| without(&script, &[*cut]).is_valid()).collect();
        let candidates: Vec<Script> = cuts.iter().map(|cut| without(&script, &[*cut])).collect();
        let results = join_all(candidates.iter().map(|candidate| shows(candidate))).await;
        let harmless: Vec<Cut> =
            cuts.into_iter().zip(results).filter_map(|(cut, shows)| shows.then_some(cut)).collect();
        let Some(first) = harmless.first() else { return script };
        // Usually the fault needs none of these parts. It needs one of them if two parts cause it alike.
        let shortest = without(&script, &harmless);
        let needs_none = harmless.len() == 1 || shortest.is_valid() && shows(&shortest).await;
        script = if needs_none { shortest } else { without(&script, &[*first]) };
    }
}

/// A part of a script that can be left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    Step(usize),
    Feature(usize),
    /// The fourth and the fifth voter.
    Voters,
}

fn cuts(script: &Script) -> impl Iterator<Item = Cut> {
    let steps = (0..script.steps.len()).map(Cut::Step);
    let features = (0..script.settings.features.len()).map(Cut::Feature);
    steps.chain(features).chain((script.settings.voters > 3).then_some(Cut::Voters))
}

fn without(script: &Script, cuts: &[Cut]) -> Script {
    fn keep<T: Copy>(items: &[T], stays: impl Fn(usize) -> bool) -> Vec<T> {
        items.iter().enumerate().filter(|(at, _)| stays(*at)).map(|(_, item)| *item).collect()
    }
    let mut shorter = script.clone();
    shorter.steps = keep(&script.steps, |at| !cuts.contains(&Cut::Step(at)));
    shorter.settings.features = keep(&script.settings.features, |at| !cuts.contains(&Cut::Feature(at)));
    if cuts.contains(&Cut::Voters) {
        shorter.settings.voters = 3;
    }
    shorter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_needed_parts_stay() {
        let script = "cluster: 5 voters, old, an archive\nkill E\nkill A\nremove B\nkill A\npause C";
        let shows = async |script: &Script| {
            let text = script.to_string();
            ["old", "kill A", "remove B"].iter().all(|part| text.contains(part))
        };
        let shortest = shrink(script.parse().unwrap(), shows).await;
        assert_eq!(shortest.to_string(), "cluster: 3 voters, old\nremove B\nkill A");
    }
}
