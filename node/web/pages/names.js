// Who somebody is, in words: by the name that their hospital gives them, else by role and hospital.
import { get, getAll, post } from '../js/node.js';
import { birthday, hasWords, listed, words } from '../words/words.js';

const capitals = (member) => member.replace(/(^|-)[a-z]/g, (letter) => letter.replace('-', ' ').toUpperCase());
export const initials = (name) => name.replace(/^(Dr|Prof)\.? /, '').split(/\s+/).map((word) => word[0]).filter((letter) => letter !== '(').slice(0, 2).join('');

const PATIENTS_AT_ONCE = 100;

/** A patient by the end of their code, if no hospital says their name. */
export const shortName = (did) => words('patient.named', { end: did.slice(-6) });

/** A patient as a hospital has named them: "Otto Weiss, born 9 February 1951". */
export const nameAndBirth = ({ name, birth_date: born }) => (born ? words('patient.born', { name, day: birthday(born) }) : name);

export class Names {
  #hospitals;
  #people = new Map();
  #enrolments = new Map();
  #teams = new Map();
  #patients = new Map();
  #studies = new Map();
  /** The hospital of each chart that the signed-in patient has activated. */
  activated = new Map();
  /** By DID, the name of the chart with which one was matched. */
  matched = new Map();

  /** `given` are the names that the person has given to others, by DID. */
  constructor(me, hospitals, given = new Map()) {
    this.me = me;
    this.given = given;
    this.#hospitals = new Map(hospitals.map((hospital) => [hospital.member, hospital]));
  }

  hospital(member) {
    return this.#hospitals.get(member)?.name ?? words('hospital.unnamed', { member: capitals(member) });
  }
  hasHospital(member) {
    return this.#hospitals.has(member);
  }
  contact(member) {
    return this.#hospitals.get(member)?.ask ?? null;
  }
  hospitals(members) {
    return listed(members.map((member) => this.hospital(member)));
  }

  /** The hospital of a person of whom a line or `look` has told. */
  memberOf(did) {
    return this.#people.get(did)?.member;
  }

  /** Somebody's `member` and `role` now; after a merger, `presentMember` is the successor. A line has those of its own time. */
  enrolmentOf(did) {
    return this.#enrolments.get(did) ?? this.#people.get(did) ?? {};
  }

  /** Whether a practitioner's enrolment has ended, as `lookAgain` has found. */
  hasLeft(did) {
    return ['revoked', 'expired', 'removed'].includes(this.enrolmentOf(did).status);
  }

  /** Look up studies, also known ones: an amendment may have changed their terms. */
  async lookStudies(ids) {
    if (!ids.length) return;
    // Asking for single studies would tell the node what a sealed rule hides from it.
    for (const about of await getAll(this.me, '/v1/studies', {}, 'studies', 'before')) this.#studies.set(about.study, about);
  }
  study(id) {
    return this.#studies.get(id);
  }

  /** Remember who acted in lines of a trail. */
  learn(lines) {
    for (const line of lines) {
      if (line.actor.startsWith('did:') && line.actor !== line.patient) {
        // A line from a proof has no name.
        const { name, role, member } = this.#people.get(line.actor) ?? {};
        const hospital = line.detail === `signed by the hospital ${line.member}` ? this.hospital(line.member) : null;
        const told = { name: line.actor_name ?? hospital ?? name, role: line.actor_role ?? role, member: line.member ?? member };
        this.#people.set(line.actor, told);
      }
    }
  }

  /** A patient's care teams. Their members have names afterwards. */
  async teams(patient) {
    const { care_teams: teams } = await get(this.me, '/v1/care-teams', { patient });
    await this.look(teams.flatMap(({ practitioners }) => practitioners));
    for (const { team, practitioners } of teams) this.#teams.set(team, practitioners);
    return teams;
  }
  peopleOfTeam(id) {
    return this.#teams.get(id) ?? [];
  }
  team(id) {
    const people = this.#teams.get(id);
    return people ? words('who.team', { people: listed(people.map((did) => this.person(did).name)) }) : words('who.aTeam');
  }

  /** Look up people whom no line has named. For a code that a patient has only typed, the node names a few a day. */
  async look(dids) {
    await this.lookAgain([...dids].filter((did) => !this.#people.has(did)));
  }

  /** Look up people, also known ones: they may have changed hospital or role. */
  async lookAgain(dids) {
    const others = [...new Set(dids)].filter((did) => did !== this.me.did);
    await Promise.all(others.map(async (did) => {
      try {
        const found = await get(this.me, `/v1/people/${did}`, { choosing: true });
        const enrolment = { role: found.role ?? null, member: found.member, presentMember: found.present_member, status: found.status };
        enrolment.formerDids = found.former_dids ?? [];
        this.#enrolments.set(did, enrolment);
        this.#people.set(did, { name: found.name ?? this.#people.get(did)?.name ?? null, ...enrolment });
      } catch (error) {
        if (error.status !== 403 && error.status !== 404) throw error;
        if (!this.#people.has(did)) this.#people.set(did, { name: null, role: null, member: null });
      }
    }));
  }

  /** Somebody's DID, and the others whose denials bind them, as `lookAgain` has found. */
  withFormerDids(did) {
    return [did, ...this.enrolmentOf(did).formerDids ?? []];
  }

  /** Whether a provision is about somebody: by name, team, hospital or role there, or because it names nobody. */
  isMeant(did, provision, dids = provision.effect === 'deny' ? this.withFormerDids(did) : [did]) {
    const { practitioners, members, roles, care_teams: teams, studies } = provision;
    const { member, role } = this.enrolmentOf(did);
    return dids.some((each) => practitioners.includes(each) || teams.some((team) => this.#teams.get(team)?.includes(each)))
      || members.includes(member) || roles.includes(`${member}/${role}`)
      || !(practitioners.length + teams.length + members.length + roles.length + studies.length);
  }

  /** Whether an exception of a provision takes somebody out of all of it. */
  isLeftOut(did, { effect, provisions }) {
    return provisions.some((inner) => inner.effect !== effect && isOnlyAboutPeople(inner) && this.isMeant(did, inner));
  }

  /** The exclusions in force that keep somebody from reading some or all records. */
  restricting(did, consents) {
    return consents.filter(({ kind, status, provision, withheld }) => kind === 'exclusion' && status === 'active' && !withheld
      && isToRead(provision) && this.isMeant(did, provision) && !this.isLeftOut(did, provision));
  }

  /** The exclusions in force that keep somebody from all records. */
  excluding(did, consents) {
    return this.restricting(did, consents).filter(({ provision }) =>
      isUnlimited({ ...provision, period: {}, provisions: [] }) && provision.provisions.every(isOnlyAboutPeople));
  }

  /** What let or lets somebody read, the newest first. */
  allowing(did, consents) {
    const isExcluded = this.excluding(did, consents).length > 0;
    const permits = (provision) => isToRead(provision) && this.isMeant(did, provision, [did]) && (provision.effect === 'deny'
      ? provision.provisions.some(permits) : !this.isLeftOut(did, provision));
    return consents.filter((each) => each.kind === 'consent' && permits(each.provision) && !(isExcluded && isStanding(each)));
  }

  /** Whether nobody but the person at this browser can say a name. */
  isUnnamed(did) {
    return did.startsWith('did:') && did !== this.me.did && !this.#people.get(did)?.name;
  }

  /** Ask for the current names of patients, as `me`. Returns the hospitals that did not answer. */
  async lookPatients(dids, me = this.me) {
    const [all, silent] = [[...new Set(dids)], []];
    while (all.length) {
      const some = all.splice(0, PATIENTS_AT_ONCE);
      const { patients, unanswered } = await post(me, '/v1/patient-names/show', { patients: some }).catch((error) => {
        // Records can be read without a name, also if the names on the node's disk are damaged.
        if (!(error.status >= 500)) throw error;
        return { patients: [], unanswered: [me.member] };
      });
      for (const did of unanswered.length ? [] : some) this.#patients.delete(did);
      for (const each of patients) this.#patients.set(each.patient, each);
      silent.push(...unanswered);
    }
    return [...new Set(silent)];
  }
  /** A patient for whom somebody acts, by the hospital's name for them if it has one. */
  represented(did) {
    if (this.activated.has(did)) return words('acts.myself', { hospital: this.hospital(this.activated.get(did)) });
    return this.hasPatient(did) ? this.patient(did) : this.person(did).name;
  }
  /** A patient's name alone, if their hospital has told it. */
  patientName(did) {
    return this.#patients.get(did)?.name ?? null;
  }
  /** The `name` and `birth_date` that a patient's hospital has told. */
  nameOnFile(did) {
    return this.#patients.get(did) ?? {};
  }
  hasPatient(did) {
    return this.#patients.has(did);
  }
  patient(did) {
    return this.hasPatient(did) ? nameAndBirth(this.#patients.get(did)) : this.given.get(did) ?? this.matched.get(did) ?? shortName(did);
  }

  /** `name` begins a sentence, `about` is the line below it, `initials` stand for a picture. A past act has `roleThen`. */
  person(did, roleThen = null) {
    if (!did.startsWith('did:')) return { name: this.hospital(did), about: '', initials: initials(this.hospital(did)) };
    if (did === this.me?.did) return { name: words('who.you'), about: '', initials: '' };
    const { name: told, role: knownRole, member } = this.#people.get(did) ?? {};
    const role = roleThen ?? knownRole;
    const name = told ?? this.given.get(did);
    const hospital = member ? this.hospital(member) : '…';
    const roleKey = `role.${role}`;
    const hasRole = role && hasWords(roleKey);
    // The hospital's name alone would make a relative look like its staff.
    const home = !member ? '' : role || told ? hospital : words('who.registeredAt', { hospital });
    if (name) {
      const about = hasRole ? words('who.roleAt', { role: words(roleKey), hospital }) : home;
      return { name, about, initials: initials(name) };
    }
    // Somebody without a role is a patient, or acts for one. Who they are, nobody else says.
    if (!role) return { name: words('who.person', { end: did.slice(-6) }), about: home, initials: '' };
    const place = { role: words(roleKey, { count: 1 }), hospital };
    const about = words('who.code', { end: did.slice(-6) });
    return { name: words(hasRole ? 'who.role' : 'who.somebody', place), about, initials: initials(hospital) };
  }
}

/** Whether a consent is for reading, and not only to keep copies or to correct. */
export const isToRead = ({ actions = [] }) => !actions.length || actions.includes('read');
/** The people, hospitals, roles, teams and studies that a provision names. None means everybody. */
export const actorsOf = ({ practitioners, members, roles, care_teams: teams, studies }) =>
  [...practitioners, ...members, ...roles, ...teams, ...studies];
/** Whether a provision covers reading all records, for any purpose, at any time and without exceptions. */
export function isUnlimited(provision) {
  const { categories, records, tags, provisions, days, period, purposes = [] } = provision;
  return isToRead(provision) && ![categories, records, tags, provisions, purposes].flat().length
    && !(days.start || days.end || period.start || period.end);
}
export const isOnlyAboutPeople = (provision) => actorsOf(provision).length > 0 && isUnlimited(provision);
export const isStanding = ({ status }) => status === 'active' || status === 'pending';
/** When a consent ended: it was ended, or its time was over. */
export const endOf = ({ ended, provision }) => ended ?? provision.period.end;

/** Whether a line of the trail is a reading: what was permitted only, nobody has got. */
export const hasRead = ({ state }) => state === 'served' || state === 'received';

/** Other ways to see something of a patient than to read a record: the list of records, a copy to keep, and a declared treatment. */
export const ACTIONS_SEEN = ['list-records', 'hold-record', 'declare-treatment', 'end-treatment', 'export-for-study'];
const ABOUT_SEEING = new Set(['read', 'emergency', 'review', 'refused-often', ...ACTIONS_SEEN]);
/** Whether a line belongs on the page Activity. */
export const isSeen = ({ action, repeats }) => ABOUT_SEEING.has(action) || Boolean(repeats);

/** Lines that say the same, in lists: those of one minute, and with one `more`. */
export function together(lines, more) {
  const groups = new Map();
  for (const line of lines) {
    const key = `${line.time.slice(0, 16)} ${more(line)}`;
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(line);
  }
  return [...groups.values()];
}

/** All kinds that a record has. Its `category` is only the first, also for a letter with many. */
export const categoriesOf = (record) => record.categories ?? [record.category];
/** The kinds by which a patient knows a record: a letter is a letter, whatever it lists. */
export const shownKindsOf = (record) => (categoriesOf(record).includes('document') ? ['document'] : categoriesOf(record));

/** How many of which kind: "3 laboratory results and 1 medicine". */
export function counted(lines) {
  const kinds = new Map();
  for (const line of lines) {
    const [first] = shownKindsOf(line);
    const kind = hasWords(`count.${first}`) ? first : 'record';
    if (!kinds.has(kind)) kinds.set(kind, new Set());
    kinds.get(kind).add(line.record);
  }
  return listed([...kinds].map(([kind, records]) => words(`count.${kind}`, { count: records.size })));
}
/** The kinds of some records, without counts: hospitals store one fact as several records. */
export const kindsAmong = (categories) => namedKinds([...new Set(categories.map((kind) => (hasWords(`named.${kind}`) ? kind : 'record')))].sort());
/** One list, also if a kind has two names: "diagnoses, letters, and documents". */
export const namedKinds = (categories) => listed(categories.flatMap((category) => words(`named.${category}`).split(listed(['', '']))));
