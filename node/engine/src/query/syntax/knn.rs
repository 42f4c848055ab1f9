//! The top-level query and vector clauses: `filter=>[KNN k @field $blob]` and `[VECTOR_RANGE r
//! $blob]`.

use super::ast::{AnnOptions, Knn, Node, NodeKind};
use super::attributes::Attribute;
use super::error::{QueryError, quote};
use super::numbers::{parse_count, parse_number};
use super::parser::Parser;
use super::schema::FieldKind;

impl Parser<'_> {
    /// Parses the whole query.
    pub(super) fn query(&mut self) -> Result<(Node, Option<Knn>), QueryError> {
        self.skip_ignored();
        if self.reader.peek().is_none() {
            self.add_note(|| "The query is empty. `*` means all documents.".to_owned());
            return Ok((Node::new(NodeKind::Nothing), None));
        }
        let (filter, group) = self.group()?;
        let knn = if self.reader.eat("=>") {
            self.require_dialect_2("vector searches")?;
            if group.operands > 1 {
                let reason = "a filter of several parts needs brackets: (...)=>[KNN ...]";
                return Err(self.reader.error(reason));
            }
            Some(self.knn()?)
        } else {
            None
        };
        self.reader.skip_blanks();
        if let Some(byte) = self.reader.peek() {
            return Err(self.reader.error(match byte {
                b')' => "this bracket was never opened",
                _ => "nothing can follow a KNN clause",
            }));
        }
        if filter.is_none() && knn.is_none() {
            self.add_note(|| {
                "The query has nothing but stop words, which no index keeps.".to_owned()
            });
        }
        // If the filter had only stop words, KNN runs unfiltered.
        let otherwise = if knn.is_some() { NodeKind::All } else { NodeKind::Nothing };
        Ok((filter.unwrap_or_else(|| Node::new(otherwise)), knn))
    }

    /// Parses `[KNN k @field $blob option value ... AS name]` and trailing attributes.
    fn knn(&mut self) -> Result<Knn, QueryError> {
        self.reader.skip_blanks();
        self.reader.expect("[", "expected `[KNN ...]` here")?;
        self.reader.skip_blanks();
        if !self.reader.take_name().eq_ignore_ascii_case(b"KNN") {
            return Err(self.reader.error("expected KNN behind `[`"));
        }
        self.reader.skip_blanks();
        let at = self.reader.at;
        let Some(k) = parse_count(&self.value(b"@]")?) else {
            let reason = "expected the number of neighbours after KNN";
            return Err(QueryError::syntax(self.reader.text, at, reason));
        };
        self.reader.skip_blanks();
        let at = self.reader.at;
        self.reader.expect("@", "expected the field of the vectors: @field")?;
        let field = self.field_name()?;
        self.check_vector(&field, at)?;
        let (param, blob) = self.blob()?;
        let mut knn = Knn {
            distance_as: [b"__", field.as_slice(), b"_score"].concat(),
            field,
            k,
            blob,
            param,
            effort: AnnOptions::default(),
        };
        for option in self.options()? {
            self.set_knn(&mut knn, &option)?;
        }
        self.reader.skip_blanks();
        if self.reader.eat("=>") {
            self.reader.skip_blanks();
            if self.reader.peek() != Some(b'{') {
                return Err(self.reader.error("expected attributes `{...}` here"));
            }
            for attribute in self.attribute_list()? {
                self.set_knn(&mut knn, &attribute)?;
            }
        }
        Ok(knn)
    }

    fn set_knn(&self, knn: &mut Knn, option: &Attribute) -> Result<(), QueryError> {
        if matches!(option.name.as_slice(), b"AS" | b"YIELD_DISTANCE_AS") {
            knn.distance_as.clone_from(&option.value);
            return Ok(());
        }
        knn.effort
            .set(&option.name, &option.value)
            .map_err(|reason| self.attribute_error(option, &reason))
    }

    /// Parses `radius $blob option value ...]` after `VECTOR_RANGE`.
    pub(super) fn vector_range(&mut self, field: Vec<u8>) -> Result<NodeKind, QueryError> {
        self.check_vector(&field, self.reader.at)?;
        self.reader.skip_blanks();
        let at = self.reader.at;
        let radius = parse_number(&self.value(b"]")?).filter(|&radius| radius >= 0.0);
        let Some(radius) = radius else {
            let reason = "expected the radius, a number of 0 or above";
            return Err(QueryError::syntax(self.reader.text, at, reason));
        };
        let (param, blob) = self.blob()?;
        let mut effort = AnnOptions::default();
        for option in self.options()? {
            let set = effort.set(&option.name, &option.value);
            set.map_err(|reason| self.attribute_error(&option, &reason))?;
        }
        Ok(NodeKind::VectorRange { field, radius, blob, param, distance_as: None, effort })
    }

    /// Checks that `name` is a vector field.
    fn check_vector(&self, name: &[u8], at: usize) -> Result<(), QueryError> {
        let reason = match self.request.schema.field(name) {
            None => format!("the index has no field `{}`", quote(name)),
            Some(field) if field.kind != FieldKind::Vector => {
                format!("`{}` is a {} field and has no vectors", quote(name), field.kind.name())
            }
            Some(_) => return Ok(()),
        };
        Err(QueryError::syntax(self.reader.text, at, &reason))
    }

    /// Parses the vector parameter, and returns its name and value.
    fn blob(&mut self) -> Result<(Vec<u8>, Vec<u8>), QueryError> {
        self.reader.skip_blanks();
        self.reader.expect("$", "expected the vector as a parameter: $name, with PARAMS")?;
        let mut ahead = self.reader;
        Ok((ahead.take_name().to_vec(), self.param()?))
    }

    /// Parses name-value pairs up to the closing bracket.
    fn options(&mut self) -> Result<Vec<Attribute>, QueryError> {
        let mut options = Vec::new();
        loop {
            self.reader.skip_blanks();
            if self.reader.eat("]") {
                return Ok(options);
            }
            let at = self.reader.at;
            let name = self.reader.take_name().to_ascii_uppercase();
            if name.is_empty() {
                return Err(self.reader.error("expected an option with its value, or `]`"));
            }
            let value = self.value(b"]")?;
            options.push(Attribute { name, value, at });
        }
    }
}
