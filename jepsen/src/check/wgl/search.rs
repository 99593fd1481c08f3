//! The search for a valid order of the operations on one key.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::project::{Entry, Guard, Part, Value};
use crate::history::Nanos;

/// The result of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// There is a valid order.
    Linearizable,
    /// There is no valid order.
    Not {
        /// The next operations after the longest valid order. None of them fits there.
        stuck: Vec<usize>,
        /// The value of the key after that order.
        state: Value,
    },
    /// The search used too many steps, or left out some possibilities.
    Undecided,
}

/// Searches a valid order for the operations on one key.
pub fn search(part: &Part, steps_max: u64) -> Outcome {
    let mut search = Search::new(part);
    let mut stack: Vec<Frame> = Vec::new();
    let mut state = 0;
    let mut steps = 0;
    let mut done = 0;
    let mut deepest = (0, Vec::new(), 0);
    let mut choices = search.choices(state);
    loop {
        if done == part.answered.len() {
            return Outcome::Linearizable;
        }
        let Some(choice) = choices.pop() else {
            if stack.is_empty() || done > deepest.0 {
                let stuck = search.open().map(|at| part.answered[at].index).take(12).collect();
                if done >= deepest.0 {
                    deepest = (done, stuck, state);
                }
            }
            let Some(frame) = stack.pop() else {
                return match search.cut {
                    true => Outcome::Undecided,
                    false => Outcome::Not { stuck: deepest.1, state: deepest.2 },
                };
            };
            search.undo(&frame.choice);
            state = frame.state;
            choices = frame.choices;
            done -= 1;
            continue;
        };
        steps += 1;
        if steps > steps_max {
            return Outcome::Undecided;
        }
        search.apply(&choice);
        if !search.visited.insert((search.hash, choice.after)) {
            search.undo(&choice);
            continue;
        }
        done += 1;
        let after = choice.after;
        stack.push(Frame { state, choices: std::mem::take(&mut choices), choice });
        state = after;
        choices = search.choices(state);
    }
}

/// The next operation, after some operations without a response.
#[derive(Debug, Clone)]
struct Choice {
    entry: usize,
    unanswered: Vec<usize>,
    after: Value,
}

/// The progress of [`Search::reach`]. It searches backwards, from the wanted condition to the current value.
struct Path<'a> {
    state: Value,
    until: Nanos,
    /// The conditions still to satisfy. The last one is the current one.
    goals: Vec<&'a Guard>,
    /// The operations chosen so far, the last one first.
    chain: Vec<usize>,
    tries: usize,
    cut: bool,
}

struct Frame {
    state: Value,
    choices: Vec<Choice>,
    choice: Choice,
}

struct Search<'a> {
    part: &'a Part,
    /// A linked list of the answered operations that have no place yet, in the order of their requests.
    next: Vec<usize>,
    previous: Vec<usize>,
    used: Vec<bool>,
    /// The operations without a response, by the value that they would write.
    producers: HashMap<Value, Vec<usize>>,
    /// A random number for each operation. `hash` is the XOR of the numbers of all placed operations.
    numbers: Vec<u128>,
    hash: u128,
    visited: HashSet<(u128, Value)>,
    /// Whether the search left out possibilities because of a limit.
    cut: bool,
}

/// The maximum number of operations without a response in a row.
const CHAIN_MAX: usize = 8;
/// The maximum number of operations without a response that are tried for one answered operation.
const TRIES_MAX: usize = 20_000;

impl<'a> Search<'a> {
    fn new(part: &'a Part) -> Self {
        let many = part.answered.len();
        let mut random = StdRng::seed_from_u64(0);
        let mut producers: HashMap<Value, Vec<usize>> = HashMap::new();
        for (at, entry) in part.unanswered.iter().enumerate() {
            for value in entry.effects.iter().filter_map(|effect| effect.set) {
                producers.entry(value).or_default().push(at);
                if part.leased.contains(&value) {
                    producers.entry(0).or_default().push(at);
                }
            }
        }
        Self {
            part,
            // The last element is the head of the circular list.
            next: (0..=many).map(|at| if at == many { 0 } else { at + 1 }).collect(),
            previous: (0..=many).map(|at| if at == 0 { many } else { at - 1 }).collect(),
            used: vec![false; part.unanswered.len()],
            producers,
            numbers: (0..many + part.unanswered.len()).map(|_| random.random()).collect(),
            hash: 0,
            visited: HashSet::new(),
            cut: false,
        }
    }

    /// The operations that may come next: no other remaining operation was answered before their request.
    fn open(&self) -> impl Iterator<Item = usize> {
        let head = self.part.answered.len();
        let mut at = head;
        let mut first_returned = Nanos::MAX;
        std::iter::from_fn(move || {
            at = self.next[at];
            let entry = self.part.answered.get(at).filter(|entry| entry.invoked <= first_returned)?;
            first_returned = first_returned.min(entry.returned);
            Some(at)
        })
    }

    /// The possible next operations, the best one last.
    fn choices(&mut self, state: Value) -> Vec<Choice> {
        let open: Vec<usize> = self.open().collect();
        let mut choices = Vec::new();
        let until = open.iter().map(|at| self.part.answered[*at].returned).min().unwrap_or(Nanos::MAX);
        for entry in open {
            let part = self.part;
            let effect = &part.answered[entry].effects[0];
            if part.fits(&effect.guard, state) {
                let after = effect.set.unwrap_or(state);
                let choice = Choice { entry, unanswered: Vec::new(), after };
                // It changes nothing, so no other place is better.
                if effect.set.is_none() || (after == state && exact(&effect.guard) == Some(state)) {
                    return vec![choice];
                }
                choices.push(choice);
                continue;
            }
            let mut path = Path { state, until, goals: Vec::new(), chain: Vec::new(), tries: 0, cut: false };
            let reached = self.reach(&effect.guard, &mut path);
            self.cut |= path.cut;
            for (before, unanswered) in reached {
                choices.push(Choice { entry, unanswered, after: effect.set.unwrap_or(before) });
            }
        }
        let rank = |choice: &Choice| {
            let Entry { revision, returned, .. } = self.part.answered[choice.entry];
            (revision, choice.unanswered.len(), returned)
        };
        choices.sort_by_key(|choice| Reverse(rank(choice)));
        choices
    }

    /// Finds values that satisfy a condition and that the key may have reached without a response: by the operations
    /// without a response, or because a lease expired. Gives each value with the operations that lead to it.
    fn reach(&self, guard: &'a Guard, path: &mut Path<'a>) -> Vec<(Value, Vec<usize>)> {
        let mut found = Vec::new();
        let fits = |value| self.part.fits(guard, value);
        let leased = |value| self.part.leased.contains(&value);
        if leased(path.state) && fits(0) {
            found.push((0, Vec::new()));
        }
        let all;
        let producers: &[usize] = match exact(guard) {
            Some(value) => self.producers.get(&value).map_or(&[], Vec::as_slice),
            None => {
                all = (0..self.part.unanswered.len()).collect::<Vec<_>>();
                &all
            }
        };
        path.goals.push(guard);
        for at in producers {
            let entry = &self.part.unanswered[*at];
            if self.used[*at] || path.chain.contains(at) || entry.invoked > path.until {
                continue;
            }
            for effect in &entry.effects {
                let Some(value) = effect.set else { continue };
                let ends = if fits(value) {
                    value
                } else if leased(value) && fits(0) {
                    0
                } else {
                    continue;
                };
                path.tries += 1;
                if self.part.fits(&effect.guard, path.state) {
                    found.push((ends, vec![*at]));
                    continue;
                }
                // This condition is already a goal, so the path would be a circle.
                if path.goals.contains(&&effect.guard) {
                    continue;
                }
                if path.chain.len() == CHAIN_MAX - 1 || path.tries > TRIES_MAX {
                    path.cut = true;
                    continue;
                }
                path.chain.push(*at);
                for (_, mut before) in self.reach(&effect.guard, path) {
                    before.push(*at);
                    found.push((ends, before));
                }
                path.chain.pop();
            }
        }
        path.goals.pop();
        found
    }

    fn apply(&mut self, choice: &Choice) {
        let before = self.previous[choice.entry];
        let after = self.next[choice.entry];
        self.next[before] = after;
        self.previous[after] = before;
        self.flip(choice, true);
    }

    fn undo(&mut self, choice: &Choice) {
        let before = self.previous[choice.entry];
        let after = self.next[choice.entry];
        self.next[before] = choice.entry;
        self.previous[after] = choice.entry;
        self.flip(choice, false);
    }

    fn flip(&mut self, choice: &Choice, used: bool) {
        self.hash ^= self.numbers[choice.entry];
        for at in &choice.unanswered {
            self.used[*at] = used;
            self.hash ^= self.numbers[self.part.answered.len() + at];
        }
    }
}

/// The only value that satisfies a condition, if that is easy to see.
fn exact(guard: &Guard) -> Option<Value> {
    match guard {
        Guard::Is(value) => Some(*value),
        Guard::Compares(crate::history::Relation::Equal, value) => Some(*value),
        Guard::All(guards) => guards.iter().find_map(exact),
        Guard::Not(_) | Guard::Compares(..) | Guard::NotAll(_) => None,
    }
}
