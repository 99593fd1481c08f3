//! Compares generated text with a file of the repository. `UPDATE_GOLDEN=1` writes the file first.

/// `path` is relative to the folder `server`.
#[track_caller]
pub fn assert_equals(path: &str, text: &str) {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, text).expect("writing the golden file");
    }
    assert_eq!(text, std::fs::read_to_string(&path).expect("the golden file"));
}
