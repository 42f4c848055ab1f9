//! The checks of PFSELFTEST.

use super::{DENSE_BYTES, REGISTERS, Sketch};

/// Largest cardinality tested.
const ELEMENTS: u64 = 100_000;
/// Four times the standard error of 0.81%.
const ERROR_MAX: f64 = 0.0325;

/// Checks that registers are independent, and that both encodings estimate accurately.
///
/// # Errors
/// A description of the failed check.
pub(crate) fn check() -> Result<(), String> {
    let mut sketch = Sketch::new();
    sketch.make_dense();
    let value = |index: usize| (index * 31 % 63) as u8 + 1;
    (0..REGISTERS).for_each(|index| {
        sketch.raise(index, value(index));
    });
    let (mut index, mut wrong) = (0, None);
    sketch.for_each(|run| {
        if run.value != value(index) {
            wrong.get_or_insert(index);
        }
        index += 1;
    });
    if let Some(index) = wrong {
        return Err(format!("Register {index} does not hold what was put there"));
    }
    let (mut sketch, mut dense) = (Sketch::new(), Sketch::new());
    dense.make_dense();
    for n in 1..=ELEMENTS {
        let element = n.to_le_bytes();
        if sketch.add(&element) != dense.add(&element) {
            return Err(format!("Element {n} changes one encoding and not the other"));
        }
        if !n.is_power_of_two() && n != ELEMENTS {
            continue;
        }
        let count = sketch.count();
        if count != dense.count() {
            return Err(format!("The encodings count {count} and {} of {n}", dense.count()));
        }
        if count.abs_diff(n) as f64 > (n as f64 * ERROR_MAX).max(1.0) {
            return Err(format!("Too big error. card:{n} count:{count}"));
        }
    }
    let len = sketch.into_bytes().len();
    if len == DENSE_BYTES { Ok(()) } else { Err(format!("A sketch has {len} bytes")) }
}
