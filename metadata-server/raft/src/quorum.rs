//! Computes how many metadata servers may fail, and therefore which servers may be removed.

/// The maximum number of voters. Each additional voter slows down every change, and five voters tolerate two failures.
pub(super) const MOST_VOTERS: usize = 5;

/// Returns how many of the `answering` voters may fail before the group loses its majority. A negative result means
/// that the majority is already lost.
fn spare(voters: usize, answering: usize) -> isize {
    answering as isize - (voters / 2 + 1) as isize
}

/// Checks whether a voter may leave a group of `voters` voters, of which `answering` respond. Returns an error if the
/// removal would leave the group without a majority. Also returns an error if the removal would take away the group's
/// ability to tolerate a failure.
pub(super) fn check_removal(voters: usize, answering: usize, it_answers: bool) -> Result<(), String> {
    let (others, others_answer) = (voters.saturating_sub(1), answering.saturating_sub(usize::from(it_answers)));
    if others == 0 {
        return Err("it is the only metadata server".to_owned());
    }
    let (now, then) = (spare(voters, answering), spare(others, others_answer));
    if then >= now.min(1) && then >= 0 {
        return Ok(());
    }
    let needed = others / 2 + 1;
    Err(format!(
        "only {others_answer} of the remaining {others} metadata servers would be up, and {needed} must be up at all \
         times; add another one first, or start the servers that are down"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_leaves_only_if_the_next_failure_is_no_worse() {
        let may = |voters, answering, it_answers| check_removal(voters, answering, it_answers).is_ok();
        assert!(may(5, 5, true) && may(4, 4, true), "five to three");
        assert!(!may(3, 3, true), "two need each other");
        assert!(may(2, 2, true), "they did before");
        assert!(!may(1, 1, true));
        assert!(may(5, 4, false), "the one that is down");
        assert!(!may(5, 4, true), "another one");
        assert!(may(3, 2, false), "it is lost: the others need each other already");
        assert!(!may(3, 2, true) && !may(3, 1, false));
    }

    /// After any permitted removal, the group has a majority. If the group tolerated a failure before the removal, it
    /// still does.
    #[test]
    fn no_removal_stops_a_group() {
        for voters in 1..=MOST_VOTERS {
            for answering in 0..=voters {
                for it_answers in [false, true] {
                    let is_possible = if it_answers { answering > 0 } else { answering < voters };
                    if is_possible && check_removal(voters, answering, it_answers).is_ok() {
                        let left = answering - usize::from(it_answers);
                        let majority = (voters - 1) / 2 + 1;
                        assert!(left >= majority, "{voters} voters, {answering} answer");
                        assert!(answering <= voters / 2 + 1 || left > majority, "{voters} voters, {answering} answer");
                    }
                }
            }
        }
    }
}
