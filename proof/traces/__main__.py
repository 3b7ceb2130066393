"""Validates the histories on standard input. proof/run.sh provides them."""

import sys
from collections import Counter

from traces.concrete_logic import MismatchError, step_names
from traces.histories import History, read_histories
from traces.replay import QUARANTINE, Replay

# The simulated servers can't take these steps of the model. Each of the others must occur.
NOT_SIMULATED = {"hand_over", "replace", "fork_later", "fail_to_load", "distrust_beacon"}


def replay(history: History) -> Counter[str]:
    """Returns how often each step was taken. Raises `MismatchError` at the first event that the model forbids."""
    model = Replay(history)

    for number, event in enumerate(history.events, start=1):
        try:
            model.play(event)
        except MismatchError as error:
            place = f"seed {history.seed}, {history.size} servers, step {number} ({event})"
            raise MismatchError(f"{place}: {error}") from error

    return model.steps_taken


class Validation:
    """Collects the results of all histories."""

    def __init__(self) -> None:
        self.histories = 0
        self.steps_taken: Counter[str] = Counter()
        # For each rule that was removed from the code: whether a history has shown that.
        self.is_bug_found: dict[str, bool] = {}

    def check_real_code(self, history: History) -> None:
        try:
            self.steps_taken += replay(history)
        except MismatchError as error:
            sys.exit(f"FAILED: traces: {error}\nTo repeat it: make traces SEED={history.seed}")

        self.histories += 1

    def look_for_seeded_bug(self, history: History) -> None:
        if self.is_bug_found.setdefault(history.missing_rule, False):
            return

        try:
            replay(history)
        except MismatchError as error:
            self.is_bug_found[history.missing_rule] = True
            print(f"traces: without {history.missing_rule}, the replay fails as it must: {error}", flush=True)

    def finish(self) -> None:
        """Histories in which nothing happens would conform, too. So would all histories, if the replay were blind."""
        expected = [name for name in [*step_names, QUARANTINE] if name not in NOT_SIMULATED]

        if missing := [name for name in expected if self.steps_taken[name] == 0]:
            sys.exit(f"FAILED: traces: these steps never occurred: {', '.join(missing)}")

        if not self.is_bug_found:
            sys.exit("FAILED: traces: no history had a seeded bug")

        if missed := [rule for rule, is_found in self.is_bug_found.items() if not is_found]:
            sys.exit(f"FAILED: traces: the replay did not notice that the code lacked: {', '.join(missed)}")

        print("traces: steps taken:", ", ".join(f"{name} {self.steps_taken[name]}" for name in expected))
        print(f"traces: all {self.histories} histories conform to the model")


def main() -> None:
    validation = Validation()

    for history in read_histories(sys.stdin):
        if history.missing_rule:
            validation.look_for_seeded_bug(history)
        else:
            validation.check_real_code(history)

    validation.finish()


if __name__ == "__main__":
    main()
