// A clinician's check of a scan.
export default {
  'scan.check': 'Angeben, worum es in diesem Scan geht',
  'scan.why': 'CareTrace kann ihn nicht lesen. Solange die Person ein Thema verbirgt, erhalten ihn andere Krankenhäuser und Angehörige nicht. Lesen Sie zuerst alle Seiten.',
  'scan.topics': 'Er erwähnt',
  'scan.noTopic': 'Er enthält kein privates Thema',
  'scan.saveTopics': 'Diese Themen speichern',
  'scan.released': 'Gespeichert. Verborgene Themen halten diesen Scan nicht mehr zurück.',
  'scan.labelled': 'Gespeichert. Dieser Scan wird nur noch zurückgehalten, wenn die Person eines dieser Themen verbirgt.',
};
