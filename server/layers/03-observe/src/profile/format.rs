//! The format of `go tool pprof`.

use base::clock::unix_time;
use prost::Message;
use proto::pprof::{Function, Line, Location, Mapping, Profile, Sample, ValueType};

/// A profile that is being written. Its samples contain the ids of functions.
pub(super) struct Writer(Profile);

impl Writer {
    /// A profile whose samples have these values, each with its type and unit. There is one sample for each `period`, in
    /// the unit of the last value.
    pub(super) fn new(values: &[(&str, &str)], period: i64) -> Self {
        let now = unix_time();
        let time_nanos = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
        // The first text must be empty.
        let mut writer =
            Self(Profile { period, time_nanos, string_table: vec![String::new()], ..Profile::default() });
        let filename = writer.text("etcd");
        writer.0.mapping = vec![Mapping { id: 1, memory_limit: u64::MAX, filename, has_functions: true }];
        for &(kind, unit) in values {
            let value = ValueType { r#type: writer.text(kind), unit: writer.text(unit) };
            writer.0.sample_type.push(value);
        }
        writer.0.period_type = writer.0.sample_type.last().copied();
        writer
    }

    /// Adds a text, and returns its position.
    fn text(&mut self, text: impl Into<String>) -> i64 {
        self.0.string_table.push(text.into());
        self.0.string_table.len() as i64 - 1
    }

    /// The tools hide the functions that match this regular expression, and the functions that these call.
    pub(super) fn hide(&mut self, functions: &str) {
        self.0.drop_frames = self.text(functions);
    }

    /// Adds a function. Its id is also its address, and not 0.
    pub(super) fn add_function(&mut self, id: u64, name: String) {
        let name = self.text(name);
        self.0.function.push(Function { id, name, system_name: name });
        let line = vec![Line { function_id: id }];
        self.0.location.push(Location { id, mapping_id: 1, address: id, line });
    }

    /// Adds a sample: its functions, with the innermost one first, and its values.
    pub(super) fn add_sample(&mut self, functions: Vec<u64>, values: Vec<i64>) {
        self.0.sample.push(Sample { location_id: functions, value: values });
    }

    /// The complete file.
    pub(super) fn finish(self) -> Vec<u8> {
        crate::gzip::compress(&self.0.encode_to_vec())
    }
}
