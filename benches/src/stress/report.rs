//! The recordings of a stress scenario as a table and as a picture.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;

use super::recorder::{Probe, Recording};
use crate::cluster::percentile;

/// The number of points in a curve.
const POINTS: u32 = 120;
const COLOURS: [RGBColor; 2] = [RGBColor(0x3b, 0x78, 0xc3), RGBColor(0xe0, 0x8b, 0x3a)];
const FONT: &str = "sans-serif";

/// A Markdown table with a row for each phase of each named server, and their notes.
pub fn table(sides: &[(&str, Recording)]) -> String {
    let head = "| server | phase | seconds | put p99, ms | longest put, ms | keep-alive p99, ms | failed | memory, MiB |";
    let mut lines = vec![head.to_owned(), format!("|{}", "---|".repeat(8))];
    for (server, recording) in sides {
        let ends = recording.phases.iter().skip(1).map(|(start, _)| *start).chain([recording.end]);
        for ((start, phase), end) in recording.phases.iter().zip(ends) {
            lines.push(format!("| {server} | {phase} | {} |", figures(recording, *start..end)));
        }
    }
    lines.push(String::new());
    for (server, recording) in sides {
        lines.extend(recording.notes.iter().map(|note| format!("- {server}: {note}")));
    }
    lines.join("\n")
}

/// An SVG with a column for each named server: the latency of puts above, the memory below.
///
/// # Errors
/// When the picture cannot be drawn.
pub fn picture(sides: &[(&str, Recording)]) -> Result<String> {
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, (1000, 460)).into_drawing_area();
        root.fill(&WHITE)?;
        let areas = root.split_evenly((2, sides.len()));
        for (at, ((server, recording), colour)) in sides.iter().zip(COLOURS).enumerate() {
            let puts = recording.puts.iter().map(|put| (put.at, put.took.as_secs_f64() * 1e3));
            let title = format!("{server}: longest put, ms");
            chart(&areas[at], &title, recording, puts, 0.1..20_000.0, colour)?;
            let memory = recording.memory.iter().map(|(at, bytes)| (*at, (bytes >> 20) as f64));
            let title = format!("{server}: memory, MiB");
            chart(&areas[sides.len() + at], &title, recording, memory, 10.0..30_000.0, colour)?;
        }
        root.present()?;
    }
    Ok(svg)
}

/// The cells of a phase.
fn figures(recording: &Recording, time: Range<Duration>) -> String {
    let is_within = |probe: &&Probe| time.contains(&probe.at);
    let milliseconds = |probes: &[Probe], share| {
        let latencies = probes.iter().filter(is_within).map(|probe| probe.took.as_micros() as u32);
        percentile(&mut latencies.collect::<Vec<_>>(), share) / 1e3
    };
    let Recording { puts, keep_alives, memory, .. } = recording;
    format!(
        "{:.1} | {:.1} | {:.1} | {:.1} | {} | {}",
        (time.end - time.start).as_secs_f64(),
        milliseconds(puts, 0.99),
        milliseconds(puts, 1.0),
        milliseconds(keep_alives, 0.99),
        puts.iter().chain(keep_alives).filter(is_within).filter(|probe| probe.failed).count(),
        memory.iter().filter(|(at, _)| time.contains(at)).map(|(_, bytes)| bytes >> 20).max().unwrap_or(0),
    )
}

/// Draws the highest values over time on a logarithmic scale, and marks the phases.
fn chart(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    title: &str,
    recording: &Recording,
    values: impl Iterator<Item = (Duration, f64)>,
    scale: Range<f64>,
    colour: RGBColor,
) -> Result<()> {
    let step = (recording.end / POINTS).as_secs_f64();
    let mut highest = BTreeMap::new();
    for (at, value) in values {
        let point = highest.entry((at.as_secs_f64() / step) as u32).or_insert(value);
        *point = point.max(value);
    }
    let mut chart = ChartBuilder::on(area)
        .caption(title, (FONT, 18))
        .margin(8)
        .x_label_area_size(32)
        .y_label_area_size(44)
        .build_cartesian_2d(0.0..recording.end.as_secs_f64(), scale.clone().log_scale())?;
    let number = |value: &f64| value.to_string();
    let mut mesh = chart.configure_mesh();
    mesh.disable_x_mesh().max_light_lines(0).x_desc("seconds");
    mesh.x_label_formatter(&number).y_label_formatter(&number).draw()?;
    for (line, (start, name)) in (0..3).cycle().zip(&recording.phases) {
        let x = start.as_secs_f64();
        chart.draw_series(LineSeries::new([(x, scale.start), (x, scale.end)], BLACK.mix(0.3)))?;
        let label = Text::new(name.clone(), (3, 11 * line), (FONT, 13));
        chart.draw_series([EmptyElement::at((x, scale.end)) + label])?;
    }
    let points = highest.into_iter().map(|(point, value)| (f64::from(point) * step, value));
    chart.draw_series(LineSeries::new(points, colour.stroke_width(2)))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_counts_for_the_phase_in_which_it_was_sent() {
        let ms = Duration::from_millis;
        let probe = |at, took, failed| Probe { at: ms(at), took: ms(took), failed };
        let recording = Recording {
            phases: vec![(ms(0), "first".into()), (ms(1000), "second".into())],
            end: ms(3000),
            puts: vec![probe(900, 500, false), probe(1000, 2, false)],
            keep_alives: vec![probe(0, 1, false), probe(2000, 7, true)],
            memory: vec![(ms(10), 5 << 20), (ms(20), 3 << 20), (ms(1500), 4 << 20)],
            notes: Vec::new(),
        };
        let table = table(&[("ours", recording)]);
        assert!(table.contains("| ours | first | 1.0 | 500.0 | 500.0 | 1.0 | 0 | 5 |"), "{table}");
        assert!(table.contains("| ours | second | 2.0 | 2.0 | 2.0 | 7.0 | 1 | 4 |"), "{table}");
    }
}
