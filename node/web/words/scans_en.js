// A clinician's check of a scan.
export default {
  'scan.check': 'Say what this scan is about',
  'scan.why': 'CareTrace cannot read it. While its patient hides any topic, other hospitals and relatives do not get it. Read all its pages first.',
  'scan.topics': 'It mentions',
  'scan.noTopic': 'It has no private topic',
  'scan.saveTopics': 'Save these topics',
  'scan.released': 'Saved. Hidden topics no longer withhold this scan.',
  'scan.labelled': 'Saved. This scan is now withheld only if its patient hides one of these topics.',
};
