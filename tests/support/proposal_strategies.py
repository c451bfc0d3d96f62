"""Whatever members may propose to change, of any form that may be written down."""

from hypothesis import strategies as st

from caretrace.protocol import members

digests = st.binary(min_size=32, max_size=32)
names = st.from_regex(r"\A[a-z][a-z0-9-]{0,31}\Z")
proposed = st.one_of(
    st.builds(members.Admit, names, digests, digests, digests, digests, st.just(("/ip4/192.0.2.1/tcp/4001",))),
    st.builds(members.SetRole, names, st.sampled_from(["observer", "validator"])),
    st.builds(members.Remove, names),
    st.builds(members.Appoint, names, digests, st.sampled_from(["ethics", None])),
    st.builds(members.AssignPrefix, names, st.from_regex(r"\A[0-9]{6,12}\Z"), st.booleans()),
    st.builds(members.SetRegulator, names, st.booleans()),
)
proposed_from_version_3 = (
    proposed
    | st.builds(members.SetTreating, names, st.booleans())
    | st.builds(members.Succeed, names, names)
    | st.builds(members.SetTreatmentGround, st.booleans())
    | st.builds(members.Reappoint, names, st.builds(members.Officers, st.tuples(digests), st.just(1)), st.booleans())
)
joining = st.builds(members.Join, names, *[digests] * 4, st.just(()), role=st.just("validator"), treats=st.booleans())
