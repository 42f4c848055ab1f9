//! Splits points into two clusters with a few rounds of k-means.

use super::point::{dot, scale, squared_distance};

const ROUNDS: usize = 6;
/// A point is excluded from the centroids if its squared distance exceeds this multiple of the
/// upper quartile.
const OUTLIER_FACTOR: f32 = 16.0;

pub(super) struct Halves {
    pub(super) centres: [Vec<f32>; 2],
    /// The cluster (0 or 1) of each point. Each cluster gets at least a quarter of the points, even
    /// if all are equal.
    pub(super) sides: Vec<usize>,
}

/// Returns the values with their indexes, in ascending order.
fn ranked(values: impl Iterator<Item = f32>) -> Vec<(f32, usize)> {
    let mut ranked: Vec<_> = values.zip(0..).collect();
    ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
    ranked
}

impl Halves {
    /// Splits `points` in two. The mean of scattered points has a small norm, so it is nearer to
    /// everything than the mean of a tight cluster. `is_spherical` rescales each centroid to the
    /// mean norm of its points, which improves recall.
    pub(super) fn of(points: &[Vec<f32>], is_spherical: bool) -> Halves {
        let len = points.len();
        let lengths: Vec<f32> = points.iter().map(|point| dot(point, point).sqrt()).collect();
        let usual = &points[ranked(lengths.iter().copied())[len / 2].1];
        let mut inliers = ranked(points.iter().map(|point| squared_distance(point, usual)));
        let farthest = OUTLIER_FACTOR * inliers[len * 3 / 4].0;
        let mut centres = [usual.clone(), points[inliers[len * 3 / 4].1].clone()];
        inliers.retain(|(distance, _)| *distance <= farthest);
        let mut sides = vec![0; len];
        for _ in 0..ROUNDS {
            let leaning = |point: &Vec<f32>| {
                squared_distance(point, &centres[0]) - squared_distance(point, &centres[1])
            };
            let order = ranked(points.iter().map(leaning));
            let cut =
                order.partition_point(|(leaning, _)| *leaning < 0.0).clamp(len / 4, len * 3 / 4);
            order
                .iter()
                .enumerate()
                .for_each(|(place, (_, at))| sides[*at] = (place >= cut).into());
            for (side, centre) in centres.iter_mut().enumerate() {
                let own = inliers.iter().filter(|(_, at)| sides[*at] == side);
                let count = set_to_mean(centre, own.clone().map(|(_, at)| &points[*at]));
                let stretch = own.map(|(_, at)| lengths[*at]).sum::<f32>()
                    / count
                    / dot(centre, centre).sqrt();
                if is_spherical && stretch.is_finite() {
                    scale(centre, stretch);
                }
            }
        }
        Halves { centres, sides }
    }
}

/// Sets `centre` to the mean of `points`, and returns their count.
pub(super) fn set_to_mean<'p>(
    centre: &mut [f32],
    points: impl Iterator<Item = &'p Vec<f32>>,
) -> f32 {
    centre.fill(0.0);
    let mut count = 0.0f32;
    for point in points {
        centre.iter_mut().zip(point).for_each(|(sum, number)| *sum += number);
        count += 1.0;
    }
    scale(centre, 1.0 / count.max(1.0));
    count
}
