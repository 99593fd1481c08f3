//! Coverage-guided fuzz targets for the parsers of the workspace. `tests/fuzz/run` builds and runs them.
//!
//! libFuzzer provides `main`. `FUZZ_TARGET` selects the target; without it, the program lists the targets. If
//! `FUZZ_SAMPLES` names a directory, the program first writes the target's samples there.
//!
//! Invariants
//!  1. Any bytes are a valid input. A target computes checksums, signatures and lengths itself, so that mutations reach
//!     the code behind them. Each target can also pass damaged ones.
//!  2. An input fails if it causes a panic or an overflow, needs too much memory, or breaks a law of its target.

#![no_main]

mod input;
mod memory;
mod targets;

// The server's private parsers are compiled from their files, because their crates take minutes to compile.
#[path = "../../../server/layers/05-raft/src/etcd/transport/frames.rs"]
mod frames;
#[path = "../../../server/layers/09-client/src/json/from_json.rs"]
mod from_json;
#[path = "../../../server/layers/09-client/src/json/numbers.rs"]
mod numbers;
#[path = "../../../server/layers/05-raft/src/etcd/follower/plan.rs"]
mod plan;
#[allow(dead_code, reason = "the server uses the rest")]
#[path = "../../../server/layers/09-client/src/json/to_json.rs"]
mod to_json;
#[allow(dead_code, reason = "the server uses the rest")]
#[path = "../../../server/layers/02-config/src/value.rs"]
mod value;
#[allow(dead_code, reason = "the server uses the rest")]
#[path = "../../../server/layers/02-config/src/yaml.rs"]
mod yaml;

/// Stands in for the module of the crate `client`.
mod api {
    pub const PREFIX_LEN: usize = 5;
}

extern crate self as observe;

/// Stands in for the module of the crate `observe`. The limit is lower, so that short inputs exceed it.
mod audit {
    pub fn shortened(text: &str) -> &str {
        &text[..text.floor_char_boundary(16)]
    }
}

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, process};

use targets::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    if name.is_empty() {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        process::exit(0);
    }
    TARGETS.iter().find(|target| target.name == name).expect("FUZZ_TARGET names a target")
});

libfuzzer_sys::fuzz_target!(init: write_samples(&TARGET), |input: &[u8]| {
    let bytes = memory::peak_of(|| (TARGET.run)(input));
    assert!(bytes <= TARGET.memory_max, "an input of {} bytes needs {bytes} bytes", input.len());
});

fn write_samples(target: &Target) {
    let Some(directory) = env::var_os("FUZZ_SAMPLES") else { return };
    for (number, sample) in (target.samples)().into_iter().enumerate() {
        fs::write(Path::new(&directory).join(format!("sample-{number}")), sample).expect("a directory");
    }
}
