"""The command for the registration desk's worklist."""

import click
import msgspec

from caretrace.answers.worklist import WorklistPerson, WorklistTask
from caretrace.client.errors import usage_error
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.operation import NoQuestion, OfPatient
from caretrace.operations.worklist import CHART_TASKS, DECIDE_TASK, WORKLIST, Decision, TaskDecision
from caretrace.text import printable
from cli.command import CliCommand, CommandResult
from cli.commands.patient.unclaimed import find_chart
from cli.layout import format_table
from cli.options import current_os_user_name, with_read_only_session
from cli.summary import format_count
from node.formats.fhir.mrn import Mrn

# What the desk is asked, by the ``kind`` of a task. ``WorklistTask`` defines the kinds and their decisions.
# The desk's pages have their own texts, in ``node/web/words/desk_en.js`` and ``desk_de.js``.
_QUESTIONS = {
    "overlay": (
        "The EHR reports another person under this MRN. If they differ, repair the EHR first. "
        "Changes to the patient's details may be missing: have the EHR send them again after you decide."
    ),
    "message": "Messages, such as results, name the second person under this MRN. If they differ, they are discarded.",
    "unreadable_name": "This admitted patient has no chart, because her name came in an unknown encoding. Register her "
    "under this MRN, and tell the operator: caretrace source inbox",
    "match": "Another hospital may know this patient. Check a photo ID, and ask the patient.",
    "merge": "The EHR has merged two patients with charts. If both have keys, use: caretrace patient move-number",
    "duplicate": "This hospital may have registered one person twice. If so, have both merged in the EHR too.",
    "move": "The patient lacks the records of a merged duplicate. --same moves them, which nobody can undo.",
    "letter": "The patient wants this chart in her account. Post the code to the first address, and tell it to nobody.",
    "hand_over": "The patient wants this chart in her account. If she is at your desk, check her ID, and give her the "
    "code. It appears here after: caretrace patient checks MRN --seen photo-id --checked-by NAME",
    "assign": "These records came during a wrong merge, and are withheld. Name the second person's with --of-second.",
    "moved_visit": "The EHR has moved a visit from the first patient to the second, so these messages are withheld. "
    "--done withdraws them for good, or only those in --of-second. --staying releases them as the first patient's.",
    "refusal": "The patient has refused a form, and CareTrace cannot tell what that means. Read it in the EHR, and ask "
    "her: --done allows sharing. To stop all sharing: --same, or caretrace patient object",
    "flag": "The EHR restricts this patient with a flag that CareTrace does not know. --done keeps her protected. "
    "--end allows sharing, until the EHR sends the flag again.",
    "scan": "These unreadable files are withheld from other hospitals and relatives, because they may have a topic "
    "that is private. Have one of your clinicians open each in the chart, and say there what it is about. Or first add "
    "the labels that it needs, and then release it: caretrace record amend RECORD --not-about CODE",
    "unknown_choice": "CareTrace does not know what this consent form means. Read it in the EHR: --done stores an "
    "opt-out, and --end allows sharing.",
    "stale_opt_out": "This opt-out still stops all sharing, but the EHR no longer shows it, or has limited it. "
    "Ask the patient. If she still refuses, record that again before you end this one.",
    "unclear_opt_out": "The patient has this opt-out and a permission, and nothing says which is later. "
    "Ask the patient: --end allows sharing, and --done keeps the opt-out.",
    "opt_out": "This opt-out stops all sharing. End it only if the patient agrees to sharing.",
    "file_refusal": "A file has a refusal or a protection that may be outdated, or is another organisation's. "
    "Ask the patient: --done applies it, --end allows sharing.",
    "file_opt_in": "A file says that the patient has withdrawn her opt-out, but cannot end it. "
    "Ask the patient: --end allows sharing, and --done keeps the opt-out.",
    "file_unprotected": "A file says that this patient is not protected, but cannot end the protection. "
    "Check that: --end ends the protection, and --done keeps it.",
    "file_protection": "A file has protected this patient. End that only if the protection is over.",
    "file_death": "A file reports this patient's death. --same records it, and --done leaves her alive.",
    "file_alive": "A file says that this patient is alive, although a death is recorded. "
    "Check that: --end ends the death, and --done keeps it.",
    "file_merge": "A file merges these two patients. If they are one person, have both merged in the EHR too.",
    "file_name": "A file has the second name or birth date. --same stores them, and --done keeps the first.",
    "not_moved": "A merge could not move the listed records. Have them sent again.",
    "link": "The EHR has linked two patients who differ, such as a mother and her baby.",
    "taken_back": "While these two were merged, messages about the second have deleted, stopped or changed the listed "
    "records of the first. Have the EHR send the first patient's allergies, diagnoses, medicines and results again.",
    "unmerge": "The EHR has undone a merge. Check the first chart, and have the listed records sent again.",
    "account": "The EHR has moved a visit between two patients. Check the first chart, and have that patient's "
    "allergies and the listed records sent again.",
    "silent_stay": "The EHR has sent nothing about this stay for weeks. Unless you confirm it, the ward loses access.",
    "lost_mrn": "A restore may have lost this patient's MRN. If they have one, enter it: caretrace patient name",
    "guardian_ground": "The second person acts for the first, an adult, and nobody has noted a legal ground. Ask for a "
    "court's order, a like document, or a form that the patient signs at your desk: --done says that you have seen "
    "one, and --end ends the guardianship.",
    "guardian_consents": "A guardianship is over, and the guardian's consents end at the time below. Tell the patient "
    "to sign them again, or renew the guardianship. This task ends with them.",
    "separated_there": "The other hospital regards these as different people. If that is wrong, ask its desk.",
    "matched": "Clinicians read both charts as one.",
    "separated": "Your desk has marked these as different people.",
    "closed_visit": "Clinicians cannot read for this patient's pre-admission, or for a stay without news.",
    "death": "A death was reported under this MRN. If that is wrong, end it, and have it corrected at its source.",
    "died_elsewhere": "The hospital of a matched chart reports a death, so nobody can claim this chart. "
    "Have it recorded in your EHR. --done notes it, and --end says that the patient is alive.",
    "many_deaths": "The hospital below has reported many deaths, each as a task. --done notes them all. "
    "Nobody can claim these charts either way.",
    "opted_out_elsewhere": "The patient has opted out at the hospital of a matched chart, so other hospitals' "
    "treatments do not open this one. End that only if she agrees to sharing.",
    "merged_opt_out": "The opt-out under this merged MRN closes the chart. End it only if the merge is right.",
    "merged_protection": "The protection of this merged MRN closes the chart. Once the EHR has ended it for the "
    "current MRN, you can end it here, if the merge is right.",
}
_MEANWHILE = {
    "protected": "only her consent or an emergency opens her chart",
    "paused": "other hospitals' treatments read nothing",
    "in doubt": "other hospitals' treatments read only her allergies",
}
_OUTDATED_MATCH = (
    "A linked chart at another hospital does not fit: details have changed, or charts with different details were "
    "merged. --end ends the link. If it is the same person, have the wrong details corrected instead."
)
_TRAITS = ("hospital", "MRN", "name", "born", "sex", "address")


@click.command("worklist", cls=CliCommand, example="caretrace patient worklist --node south")
@click.option("--patient", metavar="MRN|DID", help="Only this chart, with its links, deaths and merged restrictions.")
@click.option("--same", metavar="TASK", help="Decide that both entries are one person, or a refusal an opt-out.")
@click.option("--different", metavar="TASK", help="Decide that they are different people.")
@click.option("--done", metavar="TASK", help="Close a task that asks only for a check.")
@click.option(
    "--staying", metavar="TASK", help="Confirm that the patient is still here; or keep a moved visit's messages."
)
@click.option("--left", metavar="TASK", help="End the stay of a patient who has left.")
@click.option(
    "--end",
    metavar="TASK",
    help="End an opt-out, a guardianship or an outdated link; with --patient, a death or a merged MRN's restriction.",
)
@click.option("--of-second", metavar="RECORD", multiple=True, help="With --done: this record is the second person's.")
@with_read_only_session
def list_or_resolve_identity_tasks(
    session: Session,
    *,
    patient: str | None,
    same: str | None,
    different: str | None,
    done: str | None,
    staying: str | None,
    left: str | None,
    end: str | None,
    of_second: tuple[str, ...],
) -> CommandResult:
    """List the questions of identity that wait for the desk, or decide one.

    Until a question is decided, clinicians see that the chart may be incomplete.
    """
    options: dict[Decision, str | None] = {
        "same": same,
        "different": different,
        "done": done,
        "staying": staying,
        "left": left,
        "end": end,
    }
    chart = find_chart(session, patient).patient if patient else ""
    decisions = [
        TaskDecision(task, decision, current_os_user_name(), chart or msgspec.UNSET, of_second or msgspec.UNSET)
        for decision, task in options.items()
        if task is not None
    ]
    if of_second and done is None:
        raise usage_error("--of-second requires --done TASK")
    if end and not chart:
        open_tasks, _ = call_operation(session, WORKLIST, NoQuestion())
        if end.strip().lower() not in {task.task for task in open_tasks.tasks}:
            raise usage_error("--end requires --patient MRN, unless the task is in the worklist")
    if len(decisions) > 1:
        raise usage_error("choose --same, --different, --done, --staying, --left or --end")
    if decisions:
        found, _ = call_operation(session, DECIDE_TASK, decisions[0])
    elif chart:
        found, _ = call_operation(session, CHART_TASKS, OfPatient(chart))
    else:
        found, _ = call_operation(session, WORKLIST, NoQuestion())
    waiting = format_count(found.total, "task waits", "tasks wait") if found.total else "No task waits"
    sentence = f"{'The task is decided. ' * len(decisions)}{waiting} for the desk."
    text = "\n\n".join(_format_task(each, chart, found.tasks) for each in found.tasks)
    return CommandResult(msgspec.to_builtins(found), text or "no task is open").with_sentence(sentence, body=text)


def _rival_key(task: WorklistTask) -> tuple[str | None, str] | None:
    """Return what the tasks share that offer several patients of one hospital for one chart."""
    return (task.first.patient, task.second.member) if task.kind == "match" and task.second else None


def _format_task(task: WorklistTask, chart: str, all_tasks: list[WorklistTask]) -> str:
    question = _OUTDATED_MATCH if task.outdated else _QUESTIONS.get(task.kind, task.kind)
    lines = [f"{task.task}  {question}"]
    key = _rival_key(task)
    if key and sum(_rival_key(other) == key for other in all_tasks) > 1:
        lines.append(f"Several patients of {key[1]} fit. Ask for the national identifier, and enter it in the EHR.")
    if task.second and (task.second.name or not task.outdated):
        rows = [[*row] for row in zip(_TRAITS, _column_of(task.first), _column_of(task.second), strict=True)]
        lines.append(format_table(["", "FIRST", "SECOND"], rows, ""))
    elif task.first.number:
        lines.append(format_table([each.upper() for each in _TRAITS], [_column_of(task.first)], ""))
    elif task.first.patient:
        lines.append(f"patient: {task.first.patient}")
    if task.second and task.outdated:
        lines.append(f"linked with: a chart at {printable(task.second.member)}")
    lists = {"agrees": task.agrees, "differs": task.differs, "records": task.records}
    lines += [f"{name}: {', '.join(values)}" for name, values in lists.items() if values]
    lines += [f"{each.record}  {each.day or each.time}  {printable(each.title)}".strip() for each in task.scans or ()]
    lines += [f"code: {task.code}"] if task.code else []
    lines += [f"until: {task.until}"] if task.until else []
    lines += [f"{each.record}  {each.time}  {each.category}" for each in task.unassigned or ()]
    if task.source and task.source != task.form:
        lines.append(f"source: {' '.join(printable(task.source).split())}")
    if task.form:
        status = f"; its status: {task.value}" if task.value else ""
        lines.append(f"{'flag' if task.kind == 'flag' else 'form'}: {' '.join(printable(task.form + status).split())}")
    if task.step:
        lines.append(f"meanwhile: {_MEANWHILE.get(task.step, task.step)}")
    if task.form and task.step:
        lines.append("to decide it for all patients: caretrace officer questions")
    if choices := " or ".join(f"--{each} {task.task}" for each in task.decisions):
        of_chart = f"--patient {chart} " if chart else ""
        lines.append(f"decide: caretrace patient worklist {of_chart}{choices}")
    return "\n".join(lines)


def _column_of(person: WorklistPerson) -> list[str]:
    mrn = Mrn.parse(person.number or "").value
    values = (person.member, mrn, person.name, person.birth_date, person.sex, person.address)
    return [printable(each or "-") for each in values]
