//! Generated scenes for the deadlock search: owners, semaphores, several keys and HOLDING, in random proportions.

/// How many different scenes are tried.
pub(crate) const SCENES: u64 = 12;

const LONG: u64 = 86_400_000;

/// The commands of one scene.
pub(crate) struct Scene {
    /// They take the locks, and are not measured.
    pub(crate) holds: Vec<String>,
    /// They wait, and still need their option VIA.
    pub(crate) waits: Vec<String>,
}

/// The generator SplitMix64, so that a scene follows from its seed.
struct Random {
    state: u64,
}

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);

        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from(mixed >> 33).expect("31 bits") % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }
}

/// The scene of this seed, with so many waits. Its proportions are the same at every size.
pub(crate) fn generate(seed: u64, waits: usize) -> Scene {
    let mut random = Random { state: seed };
    let (owners, keys) =
        random.pick(&[(waits, waits), (waits, waits / 30), (waits, 4), (waits / 3, waits / 2), (3, waits)]);
    let percent_semaphores = random.pick(&[0, 30, 100]);
    let percent_several_keys = random.pick(&[0, 20, 80]);
    let percent_out_of_order = random.pick(&[0, 2, 20, 100]);
    let has_holding = random.percent(50);

    let mut scene = Scene { holds: Vec::new(), waits: Vec::new() };
    let mut modes = Vec::new();

    for key in 0..keys {
        let permits = if random.percent(percent_semaphores) { 2 + random.below(3) } else { 1 };
        let mode = if permits > 1 { format!(" SHARED LIMIT {permits}") } else { String::new() };

        for permit in 0..permits {
            let owner = (key * owners / keys + permit) % owners;
            let prefix = if has_holding { "first" } else { "o" };
            scene.holds.push(format!("LOCK.ACQUIRE k{key} {prefix}{owner} {LONG}{mode}"));
        }
        modes.push(mode);
    }

    for _ in 0..waits {
        // Waits that keep the order of the keys make long chains without a cycle.
        let owner = random.below(owners);
        let next_key = ((owner + 1) * keys).div_ceil(owners).min(keys - 1);
        let lowest = if random.percent(percent_out_of_order) { 0 } else { next_key };
        let key = lowest + random.below(keys - lowest);

        let request = if random.percent(percent_several_keys) && key > lowest {
            format!("LOCK.MACQUIRE 2 k{key} k{} o{owner} {LONG}", lowest + random.below(key - lowest))
        } else {
            format!("LOCK.ACQUIRE k{key} o{owner} {LONG}{}", modes[key])
        };
        let holding = if has_holding { format!(" HOLDING 1 first{owner}") } else { String::new() };
        scene.waits.push(format!("{request} WAIT 0{holding}"));
    }

    scene
}
