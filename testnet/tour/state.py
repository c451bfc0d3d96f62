"""What the tour has done so far, and the thread that does the next thing. The state outlasts a restart."""

import logging
import secrets
import threading
from collections.abc import Callable
from datetime import date
from functools import partial

import msgspec
from msgspec import Struct, field

from caretrace.client.errors import CareTraceError
from caretrace.keys.private_file import write_private
from testnet.cluster import Cluster, ClusterError
from testnet.tour.cast import PATIENT, TourActors
from testnet.tour.process import tour_folder
from testnet.tour.steps import STEPS, TourEvent
from testnet.tour.week import CHAPTERS, SampleWeek

log = logging.getLogger("caretrace.tour")

WEEK = "week"


class StepFailure(Struct):
    """Why a step or a chapter has ended early."""

    code: str
    message: str


class StepOutcome(Struct):
    """What a step, or a chapter of the week, did when it last ran."""

    events: list[TourEvent] = []
    failure: StepFailure | None = None


class TourState(Struct, kw_only=True):
    """The content of ``state.json``. A browser gets the cookie ``session`` for the ``code`` in the address."""

    code: str = field(default_factory=partial(secrets.token_urlsafe, 16))
    session: str = field(default_factory=partial(secrets.token_urlsafe, 32))
    ports: list[int] = []
    week: SampleWeek | None = None
    chapters: dict[str, StepOutcome] = {}
    steps: dict[str, StepOutcome] = {}


class Tour:
    """Simulates the sample week, and runs the steps, one at a time."""

    def __init__(self, cluster: Cluster) -> None:
        """Continue from the stored state, if there is one.

        Raises:
            ClusterError: the file is damaged.
        """
        self.cast = TourActors(cluster)
        self._file = tour_folder(cluster) / "state.json"
        try:
            self.state = msgspec.json.decode(self._file.read_bytes(), type=TourState)
        except FileNotFoundError:
            self.state = TourState()
        except msgspec.DecodeError, UnicodeDecodeError:
            raise ClusterError(f"{self._file} is damaged; remove it") from None
        self._lock = threading.Lock()
        self._running: str | None = None

    def save(self) -> None:
        """Store the state."""
        write_private(self._file, msgspec.json.encode(self.state), replace=True)

    def describe(self) -> dict[str, object]:
        """Return what the page shows."""
        running = self._running  # Read first: once it is None, the outcomes are complete.
        return {
            "running": running,
            "hospitals": [{"name": each.name, "is_running": each.pid is not None} for each in self.cast.cluster.places],
            "patient": self.cast.did(PATIENT),
            "ward": f"http://{self.cast.place(1).gateway}/" if self.cast.cluster.ehr else None,
            "packs": self.state.week.packs if self.state.week else {},
            "chapters": {name: self.state.chapters.get(name) for name in CHAPTERS},
            "steps": dict(self.state.steps),
        }

    def begin(self, name: str) -> bool:
        """Begin the week or a step in the background. Return False if something else is running."""
        with self._lock:
            if self._running:
                return False
            if name != WEEK:
                self.state.steps.pop(name, None)  # The newest step is the last.
                self.state.steps[name] = StepOutcome()
            self._running = name
        threading.Thread(target=self._run, args=(name,), daemon=True).start()
        return True

    def _run(self, name: str) -> None:
        try:
            if name == WEEK:
                self._live_week()
            else:
                outcome = self.state.steps[name]
                outcome.failure = _failure_of(partial(self._take_step, name, outcome))
                self.save()
        finally:
            self._running = None

    def _take_step(self, name: str, outcome: StepOutcome) -> None:
        for event in STEPS[name](self.cast):
            outcome.events.append(event)
        # The page now shows the patient's phone, which asks the first hospital.
        self.cast.catch_up(self.cast.place(PATIENT.hospital))

    def _live_week(self) -> None:
        """Run the chapters that have not succeeded yet. One that fails does not hold up the others."""
        week = self.state.week = self.state.week or SampleWeek(date.today())  # noqa: DTZ011 (the hospital's own day)
        self.state.chapters = {name: each for name, each in self.state.chapters.items() if each.failure is None}
        self.save()
        for name, chapter in CHAPTERS.items():
            if name not in self.state.chapters:
                self.state.chapters[name] = StepOutcome(failure=_failure_of(partial(chapter, self.cast, week)))
                self.save()


def _failure_of(act: Callable[[], None]) -> StepFailure | None:
    try:
        act()
    except CareTraceError as error:
        return StepFailure(error.code, error.message)
    except Exception as error:
        log.exception("internal error")
        return StepFailure(
            "internal", f"{type(error).__name__}; the file tour/tour.log of the test network has the details"
        )
    return None
