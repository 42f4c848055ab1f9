//! Evaluates a filter on attribute columns, a block at a time. Cells only summarize values, so a
//! result can be unknown, and its element then remains a candidate.

use std::cmp::Ordering;
use std::collections::btree_map::{BTreeMap, Entry};

use cairn_store::{Result, Tree};

use super::{Condition, Operator, Term, Value};
use crate::values::module::attribute_columns::{self, BLOCK_LEN, Block, Cell};
use crate::values::module::vector_search::Candidates;

type Cells = [Cell; BLOCK_LEN];
type Columns<'a> = BTreeMap<u8, Vec<Block<'a>>>;

/// A term with its names resolved and its literals summarized.
enum Plan {
    Constant(Cell),
    /// A literal list and its items.
    List(Cell, Vec<Cell>),
    Column(u8),
    Not(Box<Plan>),
    Chain(Box<Plan>, Vec<(Operator, Plan)>),
}

impl Condition<'_> {
    /// Returns a superset of the matching elements, or `None` if no column helps.
    pub(crate) fn candidates(&self, tree: &Tree<'_>) -> Result<Option<Candidates>> {
        let mut columns = Columns::new();
        let plan = Plan::of(&self.root, tree, &mut columns)?;
        let bits = |block: usize| {
            cairn_protocol::fuel::burn(self.operands as usize);
            match columns.values().fold(u64::MAX, |all, column| all & column[block].present) {
                0 => 0,
                present => {
                    let cells = plan.evaluate(&columns, block);
                    let may_hold = cells.iter().rev().map(|cell| cell.holds() != Some(false));
                    present & may_hold.fold(0, |bits, bit| bits << 1 | u64::from(bit))
                }
            }
        };
        Ok(columns.values().next().map(|any| Candidates((0..any.len()).map(bits).collect())))
    }
}

impl Plan {
    fn of<'a>(term: &Term<'_>, tree: &Tree<'a>, columns: &mut Columns<'a>) -> Result<Plan> {
        Ok(match term {
            Term::Literal(list @ Value::List(items)) => {
                Plan::List(Cell::of(list), items.iter().map(Cell::of).collect())
            }
            Term::Literal(value) => Plan::Constant(Cell::of(value)),
            Term::Member(name) => {
                let Some(column) = attribute_columns::find(tree, name)? else {
                    return Ok(Plan::Constant(Cell::UNKNOWN));
                };
                if let Entry::Vacant(entry) = columns.entry(column) {
                    entry.insert(attribute_columns::blocks(tree, column)?);
                }
                Plan::Column(column)
            }
            Term::Not(term) => Plan::Not(Box::new(Plan::of(term, tree, columns)?)),
            Term::Chain(first, rest) => {
                let first = Box::new(Plan::of(first, tree, columns)?);
                let rest = rest
                    .iter()
                    .map(|(operator, term)| Ok((*operator, Plan::of(term, tree, columns)?)));
                Plan::Chain(first, rest.collect::<Result<_>>()?)
            }
        })
    }

    fn evaluate(&self, columns: &Columns<'_>, block: usize) -> Cells {
        match self {
            Plan::Constant(cell) | Plan::List(cell, _) => [*cell; BLOCK_LEN],
            Plan::Column(column) => columns[column][block].cells(),
            Plan::Not(plan) => plan.evaluate(columns, block).map(|cell| truth(not(cell.holds()))),
            Plan::Chain(first, rest) => {
                let mut left = first.evaluate(columns, block);
                for step in rest {
                    match step {
                        (Operator::In, Plan::List(_, items)) => {
                            left = left.map(|cell| {
                                truth(items.iter().map(|it| it.equals(cell)).fold(Some(false), or))
                            });
                        }
                        (operator, right) => {
                            apply(*operator, &mut left, &right.evaluate(columns, block))
                        }
                    }
                }
                left
            }
        }
    }
}

/// Like [`Operator::apply`], with one loop per operator. The results replace `left`.
fn apply(operator: Operator, left: &mut Cells, right: &Cells) {
    match operator {
        Operator::Or => each(left, right, |a, b| truth(or(a.holds(), b.holds()))),
        Operator::And => each(left, right, |a, b| truth(not(or(not(a.holds()), not(b.holds()))))),
        Operator::Equal => each(left, right, |a, b| truth(a.equals(b))),
        Operator::NotEqual => each(left, right, |a, b| truth(not(a.equals(b)))),
        Operator::LessOrEqual => each(left, right, comparison(Ordering::is_le)),
        Operator::GreaterOrEqual => each(left, right, comparison(Ordering::is_ge)),
        Operator::Less => each(left, right, comparison(Ordering::is_lt)),
        Operator::Greater => each(left, right, comparison(Ordering::is_gt)),
        Operator::In => each(left, right, |a, b| truth(b.contains(a))),
        Operator::Add => each(left, right, arithmetic(|a, b| a + b)),
        Operator::Subtract => each(left, right, arithmetic(|a, b| a - b)),
        Operator::Power => each(left, right, arithmetic(libm::pow)),
        Operator::Multiply => each(left, right, arithmetic(|a, b| a * b)),
        Operator::Divide => each(left, right, arithmetic(|a, b| a / b)),
        Operator::Remainder => each(left, right, arithmetic(remainder)),
    }
}

fn each(left: &mut Cells, right: &Cells, operator: impl Fn(Cell, Cell) -> Cell) {
    left.iter_mut().zip(right).for_each(|(a, b)| *a = operator(*a, *b));
}

fn comparison(test: impl Fn(Ordering) -> bool) -> impl Fn(Cell, Cell) -> Cell {
    move |a, b| truth(a.number().partial_cmp(&b.number()).map(&test))
}

fn arithmetic(operator: impl Fn(f64, f64) -> f64) -> impl Fn(Cell, Cell) -> Cell {
    move |a, b| Cell(operator(a.number(), b.number()))
}

/// Returns `a % b`, by integer division where that is exact.
fn remainder(a: f64, b: f64) -> f64 {
    let integer = |it: f64| Some(it as u32).filter(|whole| *whole > 0 && f64::from(*whole) == it);
    integer(a).zip(integer(b)).map_or_else(|| a % b, |(a, b)| (a % b).into())
}

fn truth(value: Option<bool>) -> Cell {
    value.map_or(Cell::UNKNOWN, |it| Cell(it.into()))
}

fn not(value: Option<bool>) -> Option<bool> {
    value.map(|it| !it)
}

fn or(a: Option<bool>, b: Option<bool>) -> Option<bool> {
    if a == Some(true) || b == Some(true) { Some(true) } else { a.and(b) }
}
