//! Reads tensors of an expected shape from a safetensors file.

use half::{bf16, f16};
use safetensors::{Dtype, SafeTensors};

use crate::Outcome;
use crate::matrix::Matrix;

pub struct Weights<'a>(SafeTensors<'a>);

impl Weights<'_> {
    pub fn parse(bytes: &[u8]) -> Outcome<Weights<'_>> {
        Ok(Weights(SafeTensors::deserialize(bytes)?))
    }

    pub fn vector(&self, name: &str, len: usize) -> Outcome<Vec<f32>> {
        self.values(name, &[len])
    }

    pub fn matrix(&self, name: &str, shape: [usize; 2]) -> Outcome<Matrix> {
        Ok(self.values(name, &shape)?.chunks(shape[1]).map(Vec::from).collect())
    }

    fn values(&self, name: &str, shape: &[usize]) -> Outcome<Vec<f32>> {
        let tensor = self.0.tensor(&format!("bert.{name}")).or_else(|_| self.0.tensor(name))?;
        if tensor.shape() != shape {
            return Err(format!("{name} has the shape {:?}, not {shape:?}", tensor.shape()).into());
        }
        Ok(match tensor.dtype() {
            Dtype::F32 => decode(tensor.data(), f32::from_le_bytes),
            Dtype::F16 => decode(tensor.data(), |it| f16::from_le_bytes(it).into()),
            Dtype::BF16 => decode(tensor.data(), |it| bf16::from_le_bytes(it).into()),
            other => return Err(format!("{name} is {other}, not F32, F16 or BF16").into()),
        })
    }
}

fn decode<const N: usize>(bytes: &[u8], number: impl Fn([u8; N]) -> f32) -> Vec<f32> {
    bytes.as_chunks().0.iter().copied().map(number).collect()
}
