"""Which lists a hospital writes when it links DIDs whose lists it has not all written itself."""

from caretrace.protocol.people import FORMER_DIDS_MAX, SetFormerDids
from node.hospital.people.staff_links import plan_link
from node.ledger.contracts.former_dids import load_former_dids
from tests.support.break_glass_ledger import Glass
from tests.support.small_ledger import Actor, service


class Staff(Glass):
    def __init__(self):
        super().__init__(version=8)

    def new(self, name, member="south"):
        actor = Actor(name)
        self.enrol(actor, member)
        return actor.key

    def state_list(self, change, member="south"):
        assert self.do("identity.set_former_dids", change, [service(member)], member).code == "ok"

    def link(self, *dids):
        for change in plan_link(self.ledger.state, "south", dids):
            self.state_list(change)

    def former(self, did):
        return {*load_former_dids(self.ledger.state, did)}


def test_a_link_completes_a_chain_of_lists_and_drops_none_of_their_entries():
    staff = Staff()
    first, second, third, fourth = (staff.new(f"key-{number}") for number in range(4))
    staff.state_list(SetFormerDids(second, (first,)))
    staff.state_list(SetFormerDids(third, (second,)))

    staff.link(fourth, third)

    person = {first, second, third, fourth}
    assert {did: staff.former(did) for did in person} == {did: person - {did} for did in person}


def test_another_hospitals_list_adds_its_dids_but_none_of_this_hospitals_staff():
    staff = Staff()
    here, colleague = staff.new("here"), staff.new("colleague")
    there, earlier = staff.new("there", "west"), staff.new("earlier", "west")
    staff.state_list(SetFormerDids(there, (earlier, colleague)), "west")

    staff.link(here, there)

    assert (staff.former(here), staff.former(colleague)) == ({there, earlier}, set())


def test_another_hospital_cannot_prevent_a_link_by_filling_its_list():
    staff = Staff()
    here, there = staff.new("here"), staff.new("there", "west")
    strangers = tuple(staff.new(f"stranger-{number}", "west") for number in range(FORMER_DIDS_MAX))
    staff.state_list(SetFormerDids(there, strangers), "west")

    staff.link(here, there)

    assert staff.former(here) == {there}
