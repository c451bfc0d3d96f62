// IndexedDB keeps CryptoKey objects as they are: usable by this page, readable by no script.
function request(mode, act) {
  return new Promise((resolve, reject) => {
    const opening = indexedDB.open('caretrace', 1);
    opening.onupgradeneeded = () => opening.result.createObjectStore('people');
    opening.onerror = () => reject(opening.error);
    opening.onsuccess = () => {
      const database = opening.result;
      const transaction = database.transaction('people', mode);
      let asked;
      try {
        asked = act(transaction.objectStore('people'));
      } catch (error) {
        reject(error); // A window that stores no keys.
      }
      transaction.oncomplete = () => {
        database.close();
        resolve(asked.result);
      };
      transaction.onabort = () => {
        database.close();
        reject(transaction.error);
      };
    };
  });
}

/** Keep the key of one person, and nothing of who was here before. */
export const keepPerson = (me) => request('readwrite', (people) => {
  people.clear();
  return people.put(me, 'me');
});
/** Change what is stored of the kept person. Another window may have signed out, or replaced the key: then nothing changes. */
const ifKept = (me, change) => request('readwrite', (people) => {
  const asked = people.get('me');
  asked.onsuccess = () => String(asked.result?.signingPublic) === String(me.signingPublic) && change(people);
  return asked;
});
/** Store other fields of the kept person. */
export const updatePerson = (me) => ifKept(me, (people) => people.put(me, 'me'));
export const forgetPerson = () => request('readwrite', (people) => people.clear());
/** Keep the name that a practitioner gives to somebody, or with none forget it. Another window may have kept names too. */
export const keepName = (me, did, name) => ifKept(me, (people) => {
  const asked = people.get('names');
  asked.onsuccess = () => people.put(withName(asked.result ?? new Map(), did, name), 'names');
});
/** Releases up to 0.13.0 kept a patient's names here too, unencrypted. given_names.js has them. */
export const forgetNames = (me) => ifKept(me, (people) => people.delete('names'));
/** Names by DID, with one more or, without a name, one less. */
export const withName = (names, did, name) => {
  if (name) names.set(did, name);
  else names.delete(did);
  return names;
};
/** The kept person, and the names that they have given. */
export const kept = () => request('readonly', (people) => {
  const asked = ['me', 'names'].map((key) => people.get(key));
  return { get result() { return asked.map(({ result }) => result); } };
}).catch(() => []); // Some private windows keep nothing.
