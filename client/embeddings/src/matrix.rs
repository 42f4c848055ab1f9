//! Matrix multiplication, in which the model spends nearly all of its time.
//!
//! General libraries repack the weights in every call. For a short query, that takes longer than
//! the arithmetic. So does reading them as `f32`, which is why they are quantized to 16 bits.

use std::array;

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16};

use crate::Outcome;

const PANEL_COLUMNS: usize = 16;
/// The sums of this many rows fit the registers of AVX2.
const TILE_ROWS: usize = 6;

/// Rows of equal length.
pub type Matrix = Vec<Vec<f32>>;

#[repr(align(32))]
struct PanelRow([i16; PANEL_COLUMNS]);

/// Adjacent columns, as multiples of each column's step.
struct Panel {
    rows: Vec<PanelRow>,
    steps: [f32; PANEL_COLUMNS],
}

impl Panel {
    fn quantize(rows: &[[f32; PANEL_COLUMNS]]) -> Panel {
        let largest = |at: usize| rows.iter().fold(0.0, |max: f32, row| max.max(row[at].abs()));
        let steps = array::from_fn(|at| (largest(at) / f32::from(i16::MAX)).max(f32::MIN_POSITIVE));
        let round = |exact: f32| (exact + 0.5_f32.copysign(exact)) as i16;
        let rows = rows.iter().map(|row| PanelRow(array::from_fn(|at| round(row[at] / steps[at]))));
        Panel { rows: rows.collect(), steps }
    }
}

/// A right-hand factor, stored in the order in which it is read.
pub struct Packed {
    panels: Vec<Panel>,
    columns: usize,
}

impl Packed {
    pub fn from_fn(rows: usize, columns: usize, value: impl Fn(usize, usize) -> f32) -> Packed {
        let padded = |row, column| if column < columns { value(row, column) } else { 0.0 };
        let panel = |first: usize| {
            let rows = (0..rows).map(|row| array::from_fn(|at| padded(row, first + at)));
            Panel::quantize(&rows.collect::<Vec<_>>())
        };
        Packed { panels: (0..columns).step_by(PANEL_COLUMNS).map(panel).collect(), columns }
    }
}

pub fn multiply(left: &[Vec<f32>], right: &Packed) -> Matrix {
    let (level, width) = (Level::new(), right.columns.next_multiple_of(PANEL_COLUMNS));
    let tiles: Vec<_> = left.chunks(TILE_ROWS).map(transposed).collect();
    let mut product: Matrix = left.iter().map(|_| Vec::with_capacity(width)).collect();
    for panel in &right.panels {
        for (tile, rows) in tiles.iter().zip(product.chunks_mut(TILE_ROWS)) {
            let sums = dispatch!(level, simd => multiply_tile(simd, tile, panel));
            rows.iter_mut().zip(&sums).for_each(|(row, sums)| row.extend_from_slice(sums));
        }
    }
    product.iter_mut().for_each(|row| row.truncate(right.columns));
    product
}

fn transposed(rows: &[Vec<f32>]) -> Vec<[f32; TILE_ROWS]> {
    let mut columns = vec![[0.0; TILE_ROWS]; rows[0].len()];
    for (at, row) in rows.iter().enumerate() {
        columns.iter_mut().zip(row).for_each(|(column, value)| column[at] = *value);
    }
    columns
}

// Inlining compiles this for the instruction set that `dispatch!` has chosen.
#[inline(always)]
fn multiply_tile<S: Simd>(
    simd: S,
    tile: &[[f32; TILE_ROWS]],
    panel: &Panel,
) -> [[f32; PANEL_COLUMNS]; TILE_ROWS] {
    let mut sums = [f32x16::splat(simd, 0.0); TILE_ROWS];
    for (column, row) in tile.iter().zip(&panel.rows) {
        let row = f32x16::from_slice(simd, &row.0.map(f32::from));
        for at in 0..TILE_ROWS {
            sums[at] = row.mul_add(column[at], sums[at]);
        }
    }
    let steps = f32x16::from_slice(simd, &panel.steps);
    for sum in &mut sums {
        *sum *= steps;
    }
    sums.map(Into::into)
}

pub fn add(sums: &mut [f32], values: &[f32]) {
    sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
}

pub fn dot(a: &[f32], b: &[f32]) -> f32 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Scales a model's output to unit length.
pub fn normalized(vector: Vec<f32>) -> Outcome<Vec<f32>> {
    let norm = dot(&vector, &vector).sqrt();
    if !norm.is_normal() {
        return Err("the model returned a vector that is zero or not finite".into());
    }
    Ok(vector.into_iter().map(|it| it / norm).collect())
}
