//! The forward pass of a BERT encoder. Activations have one row per token.

use std::f32::consts::FRAC_1_SQRT_2;

use serde_json::Value as Json;

use crate::Outcome;
use crate::matrix::{Matrix, Packed, add, dot, multiply};
use crate::weights::Weights;

pub fn check_supported(config: &Json) -> Outcome<()> {
    let supported =
        [("model_type", "bert"), ("hidden_act", "gelu"), ("position_embedding_type", "absolute")];
    for (name, wanted) in supported {
        if let Some(found) = config.get(name).filter(|it| *it != wanted) {
            return Err(format!(
                "its {name} is {found}, and only \"{wanted}\" runs locally: serve it through an endpoint"
            )
            .into());
        }
    }
    Ok(())
}

pub struct Bert {
    words: Matrix,
    /// Includes the embedding of the first segment, the only one in use.
    positions: Matrix,
    norm: LayerNorm,
    layers: Vec<Layer>,
}

impl Bert {
    pub fn new(config: &Json, weights: &Weights<'_>) -> Outcome<Bert> {
        let size = |name: &str| {
            let size = config[name].as_u64().filter(|it| *it > 0);
            size.map(|it| it as usize).ok_or_else(|| format!("its configuration lacks {name}"))
        };
        let (width, inner) = (size("hidden_size")?, size("intermediate_size")?);
        let heads = size("num_attention_heads")?;
        if width % heads != 0 {
            return Err("its hidden_size is not a multiple of num_attention_heads".into());
        }
        let epsilon = config["layer_norm_eps"].as_f64().unwrap_or(1e-12) as f32;
        let norm = |name: &str| LayerNorm::new(weights, name, width, epsilon);
        let table = |name, rows| {
            weights.matrix(&format!("embeddings.{name}_embeddings.weight"), [size(rows)?, width])
        };
        let layer = |number| {
            let path = |name| format!("encoder.layer.{number}.{name}");
            let linear = |name, inputs, outputs| Linear::new(weights, &path(name), inputs, outputs);
            Ok(Layer {
                head_width: width / heads,
                query: linear("attention.self.query", width, width)?,
                key: linear("attention.self.key", width, width)?,
                value: linear("attention.self.value", width, width)?,
                attention_output: linear("attention.output.dense", width, width)?,
                attention_norm: norm(&path("attention.output"))?,
                intermediate: linear("intermediate.dense", width, inner)?,
                output: linear("output.dense", inner, width)?,
                output_norm: norm(&path("output"))?,
            })
        };
        let mut positions = table("position", "max_position_embeddings")?;
        let segments = table("token_type", "type_vocab_size")?;
        positions.iter_mut().for_each(|it| add(it, &segments[0]));
        Ok(Bert {
            words: table("word", "vocab_size")?,
            positions,
            norm: norm("embeddings")?,
            layers: (0..size("num_hidden_layers")?).map(layer).collect::<Outcome<_>>()?,
        })
    }

    pub fn tokens_max(&self) -> usize {
        self.positions.len()
    }

    /// Returns the final hidden state of each token.
    pub fn encode(&self, tokens: &[usize]) -> Outcome<Matrix> {
        if tokens.len() > self.tokens_max() || tokens.iter().any(|it| *it >= self.words.len()) {
            return Err("the model's tokenizer does not match its weights".into());
        }
        let words = tokens.iter().map(|it| self.words[*it].clone()).collect();
        let input = self.norm.apply_to_sum(words, &self.positions);
        Ok(self.layers.iter().fold(input, |states, layer| layer.apply(&states)))
    }
}

struct Layer {
    head_width: usize,
    query: Linear,
    key: Linear,
    value: Linear,
    attention_output: Linear,
    attention_norm: LayerNorm,
    intermediate: Linear,
    output: Linear,
    output_norm: LayerNorm,
}

impl Layer {
    fn apply(&self, input: &Matrix) -> Matrix {
        let attended = self.attention_output.apply(&self.attend(input));
        let attended = self.attention_norm.apply_to_sum(attended, input);
        let mut inner = self.intermediate.apply(&attended);
        inner.iter_mut().for_each(|row| gelu(row));
        self.output_norm.apply_to_sum(self.output.apply(&inner), &attended)
    }

    fn attend(&self, states: &Matrix) -> Matrix {
        let [query, key, value] = [&self.query, &self.key, &self.value].map(|it| it.apply(states));
        let (tokens, width) = (states.len(), self.head_width);
        let scale = (width as f32).sqrt().recip();
        let mut context = vec![Vec::new(); tokens];
        for head in (0..states[0].len()).step_by(width) {
            let query: Matrix = query.iter().map(|it| it[head..head + width].to_vec()).collect();
            let key = Packed::from_fn(width, tokens, |at, token| key[token][head + at] * scale);
            let value = Packed::from_fn(tokens, width, |token, at| value[token][head + at]);
            let part = multiply(&softmax(multiply(&query, &key)), &value);
            context.iter_mut().zip(part).for_each(|(row, part)| row.extend(part));
        }
        context
    }
}

fn gelu(row: &mut [f32]) {
    for x in row {
        *x *= 0.5 * (1.0 + erf(*x * FRAC_1_SQRT_2));
    }
}

/// Formula 7.1.28 of Abramowitz and Stegun. Having no branches, it vectorizes.
fn erf(x: f32) -> f32 {
    const COEFFICIENTS: [f32; 7] =
        [4.30638e-5, 2.765672e-4, 1.520143e-4, 9.270527e-3, 4.228201e-2, 7.052308e-2, 1.0];
    let polynomial = COEFFICIENTS.iter().fold(0.0, |sum, it| sum * x.abs() + it);
    (1.0 - polynomial.powi(16).recip()).copysign(x)
}

fn softmax(mut scores: Matrix) -> Matrix {
    for row in &mut scores {
        let max = row.iter().copied().fold(f32::MIN, f32::max);
        row.iter_mut().for_each(|it| *it = (*it - max).exp());
        let sum: f32 = row.iter().sum();
        row.iter_mut().for_each(|it| *it /= sum);
    }
    scores
}

struct Linear {
    weight: Packed,
    bias: Vec<f32>,
}

impl Linear {
    fn new(weights: &Weights<'_>, name: &str, inputs: usize, outputs: usize) -> Outcome<Linear> {
        let weight = weights.matrix(&format!("{name}.weight"), [outputs, inputs])?;
        Ok(Linear {
            weight: Packed::from_fn(inputs, outputs, |input, output| weight[output][input]),
            bias: weights.vector(&format!("{name}.bias"), outputs)?,
        })
    }

    fn apply(&self, input: &Matrix) -> Matrix {
        let mut output = multiply(input, &self.weight);
        output.iter_mut().for_each(|it| add(it, &self.bias));
        output
    }
}

struct LayerNorm {
    weight: Vec<f32>,
    bias: Vec<f32>,
    epsilon: f32,
}

impl LayerNorm {
    fn new(weights: &Weights<'_>, name: &str, width: usize, epsilon: f32) -> Outcome<LayerNorm> {
        let vector = |part| weights.vector(&format!("{name}.LayerNorm.{part}"), width);
        Ok(LayerNorm { weight: vector("weight")?, bias: vector("bias")?, epsilon })
    }

    fn apply_to_sum(&self, mut states: Matrix, others: &Matrix) -> Matrix {
        let width = self.weight.len() as f32;
        for (row, other) in states.iter_mut().zip(others) {
            add(row, other);
            let mean = row.iter().sum::<f32>() / width;
            row.iter_mut().for_each(|it| *it -= mean);
            let scale = (dot(row, row) / width + self.epsilon).sqrt().recip();
            row.iter_mut().zip(&self.weight).for_each(|(it, weight)| *it *= scale * weight);
            add(row, &self.bias);
        }
        states
    }
}
