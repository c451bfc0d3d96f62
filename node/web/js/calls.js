// The names of the fields of calls and events. The ledger encodes them as lists, and only this file knows their order.

/**
 * The fields of each form. `name:Form` is a form inside another, `name:Form[]` a list of them.
 * scripts/docs writes them from caretrace/protocol. To add a form, write its name with an empty text, and run that.
 */
export const FORMS = {
  'access.ask': 'patient purpose categories until_s words login',
  'access.disclose': 'records custodian purpose case login',
  'access.emergency': 'patient reason categories words',
  'access.emergency/2': 'patient reason categories words login',
  'access.past_emergency': 'request:access.emergency/2 signing',
  'access.received': 'access',
  'access.received/2': 'accesses',
  'access.request': 'record purpose case',
  'access.request/2': 'records purpose case login',
  'access.review': 'case verdict',
  'consent.answer': 'request grant:consent.grant',
  'consent.answer/2': 'request grant:consent.grant known_height',
  'consent.change_care_team': 'team joining leaving patient',
  'consent.end_exclusion': 'exclusion',
  'consent.exclude': 'provision:Provision emergency patient dated',
  'consent.follow': 'practitioner member patient',
  'consent.grant': 'provision:Provision uses patient records_max dated',
  'consent.grant/2': 'provision:Provision uses patient records_max dated known_height',
  'consent.revoke': 'consent',
  'consent.set_research_rule': 'rule',
  'consent.set_research_rule/2': 'choice',
  'consent.stop': 'recipient member patient',
  'identity.appoint_guardian': 'patient delegate scopes until_s',
  'identity.choose_member': 'patient',
  'identity.confirm_recovery': 'patient signing_key',
  'identity.delegate': 'delegate scopes until_s',
  'identity.end_delegation': 'patient delegate',
  'identity.finish_recovery': 'patient sealing_key',
  'identity.object_to_recovery': '',
  'identity.register_patient': 'sealing_key',
  'identity.rotate_key': 'sealing_key',
  'identity.set_recovery': 'parties',
  'identity.start_recovery': 'patient signing_key',
  'record.amend': 'record category tags year commitment pointer',
  'record.amend/2': 'record kinds tags commitment pointer',
  'record.register': 'patient category tags year commitment pointer',
  'record.register/2': 'patient kinds tags commitment pointer',
  'record.register/3': 'patient salt records:NewRecord[]',
  'record.register/4': 'patient salt records:RepeatingRecord[]',
  'record.request_correction': 'record words',
  'record.request_erasure': 'record',
  'record.take_back': 'record member',
  'study.withdraw': 'study',
  'study.withdraw/2': 'choice',
  'event access.decided': 'patient requester member custodian purpose case permitted:PermittedRead[] refused',
  'event access.permitted': 'access record patient requester member custodian purpose consent study until_ms case',
  'event access.served': 'access record patient requester member custodian purpose',
  'event access.served/2': 'patient requester member custodian purpose case reads:Read[] refused',
  'event call.refused': 'field data',
  'event consent.care_team_changed': 'team patient joining leaving delegate',
  'event consent.granted': 'consent patient delegate',
  'event consent.requested': 'request patient practitioner member purpose categories until_s ends_ms',
  'event emergency.opened': 'case patient practitioner member reason categories second until_ms review_by_ms',
  Body: 'version chain_id nonce not_after_s payer signers method arguments',
  NewRecord: 'kinds tags commitment pointer',
  Period: 'start end',
  PermittedRead: 'access record consent until_ms',
  Provision: 'effect period:Period practitioners members roles care_teams studies actions purposes categories tags records days:Period provisions:Provision[]',
  Read: 'access record',
  Release: 'chain_id access record version recipient sealing_key purpose commitment',
  RepeatingRecord: 'kinds tags commitment pointer repeats',
};

const fieldsOf = (form) => (FORMS[form]?.match(/\S+/g) ?? []).map((field) => field.split(':'));

function converted(convert, form, value) {
  if (!form || value === null) return value;
  return form.endsWith('[]') ? value.map((each) => convert(form.slice(0, -2), each)) : convert(form, value);
}

/** The list that the ledger encodes for these named values. Throws if a name is missing or unknown. */
export function inOrder(form, named) {
  if (!(form in FORMS)) throw new TypeError(`${form} is not a known form`);
  const fields = fieldsOf(form);
  const unknown = Object.keys(named).find((key) => !fields.some(([name]) => name === key));
  if (unknown) throw new TypeError(`${form} has no field ${unknown}`);
  return fields.map(([name, inner]) => {
    if (named[name] === undefined) throw new TypeError(`${form} requires the field ${name}`);
    return converted(inOrder, inner, named[name]);
  });
}

/** The values of such a list by name. An unknown form has none: another release may have left its call in the outbox. */
export const byName = (form, values) =>
  Object.fromEntries(fieldsOf(form).map(([name, inner], i) => [name, converted(byName, inner, values[i])]));
