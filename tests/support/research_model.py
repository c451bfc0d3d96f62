"""The rules of research as a plain model: each act's code, and whom a pull should give; permissions by width."""

from dataclasses import dataclass, field


@dataclass
class Trial:
    """A study: its newest version, and who takes part in it, in the order in which they first did."""

    width: int
    committed: frozenset[str]
    version: int
    stated_at: int
    status: str = "stated"
    joined: dict[str, bool] = field(default_factory=dict)
    waiting: bool = False


@dataclass
class ResearchModel:
    count_min: int
    now: int = 0
    # Who permits what: the width, what is demanded, and when it was set.
    wishes: dict[str, tuple[int, frozenset[str], int]] = field(default_factory=dict)
    had_wish: set[str] = field(default_factory=set)
    trials: list[Trial] = field(default_factory=list)
    withdrawn: set[tuple[str, int]] = field(default_factory=set)

    def matches(self, who: str, number: int) -> bool:
        trial = self.trials[number]
        if who not in self.wishes or (who, number) in self.withdrawn:
            return False
        width, demanded, set_at = self.wishes[who]
        is_known = trial.version == 1 or set_at > trial.stated_at
        return width >= trial.width and demanded <= trial.committed and is_known

    def set_rule(self, who: str, rule: tuple[int, frozenset[str]] | None) -> str:
        if self.wishes.pop(who, None) is None and rule is None:
            return "research.no_rule"
        if rule is not None:
            self.wishes[who] = (*rule, self.now)
            self.had_wish.add(who)
        for number, trial in enumerate(self.trials):
            if trial.status == "open" and (self.matches(who, number) or trial.joined.get(who)):
                trial.joined[who] = self.matches(who, number)
        return "ok"

    def state(self, width: int, committed: frozenset[str]) -> str:
        self.trials.append(Trial(width, committed, 1, self.now))
        return "ok"

    def state_again(self, number: int) -> str:
        before = self.trials[number]
        if before.status == "stopped":
            return "study.stopped"
        self.trials[number] = Trial(before.width, before.committed, before.version + 1, self.now)
        return "ok"

    def approve(self, number: int) -> str:
        trial = self.trials[number]
        if trial.status != "stated":
            return "study.stopped" if trial.status == "stopped" else "study.already_approved"
        trial.status = "open"
        trial.waiting = bool(self.had_wish)
        return "ok"

    def enrol(self, number: int, everyone: tuple[str, ...]) -> str:
        trial = self.trials[number]
        if not trial.waiting:
            return "study.portion_not_due"
        trial.waiting = False
        for who in everyone:
            if self.matches(who, number) and not trial.joined.get(who):
                trial.joined[who] = True
        return "ok"

    def withdraw(self, who: str, number: int) -> str:
        if (who, number) in self.withdrawn:
            return "study.already_withdrawn"
        self.withdrawn.add((who, number))
        self.trials[number].joined.pop(who, None)
        return "ok"

    def stop(self, number: int) -> str:
        if self.trials[number].status == "stopped":
            return "study.stopped"
        self.trials[number].status = "stopped"
        self.trials[number].waiting = False
        return "ok"

    def cohort(self, number: int) -> set[str]:
        return {who for who, takes_part in self.trials[number].joined.items() if takes_part}

    def pull(self, number: int) -> str:
        if self.trials[number].status != "open":
            return "study.not_open"
        return "ok" if len(self.cohort(number)) >= self.count_min else "study.too_few"

    def read(self, who: str, number: int) -> str:
        if self.trials[number].status != "open":
            return "study.not_open"
        return "ok" if who in self.cohort(number) else "consent.denied"
