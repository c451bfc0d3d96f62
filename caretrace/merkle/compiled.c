/* The hot loops of the state and its Merkle trees. The Python that calls them defines the results, and works without
 * this file. After a change here, update COMPILED_SOURCE in merkle/list_tree.py and run scripts/setup.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <dlfcn.h>
#include <sys/mman.h>

enum {
    HASH_BYTES = 32,
    ENTRY_BYTES = 2 * HASH_BYTES,
    FANOUT = 16,
    FAMILY_BYTES = FANOUT * HASH_BYTES,
    NODE_BYTES = 1 + FAMILY_BYTES,
    BUCKET_BYTES_MAX = 16 * ENTRY_BYTES,
    DEPTH_MAX = 5,
};

/* SHA-256 comes from the OpenSSL that hashlib has loaded. For short inputs, these calls are several times faster. */
static int (*sha256_init)(void *context);
static int (*sha256_update)(void *context, const void *data, size_t size);
static int (*sha256_final)(char *hash, void *context);

static void sha256(const void *data, size_t size, char *hash) {
    uint64_t context[32]; /* OpenSSL's SHA256_CTX has 112 bytes. */
    sha256_init(context);
    sha256_update(context, data, size);
    sha256_final(hash, context);
}

/* RFC 6962, 2.1, over leaf hashes that follow each other. */
static void list_root(const char *leaves, Py_ssize_t count, char *hash) {
    if (count == 0) {
        sha256("", 0, hash);
    } else if (count == 1) {
        memcpy(hash, leaves, HASH_BYTES);
    } else {
        char node[1 + 2 * HASH_BYTES] = {1};
        Py_ssize_t left = 1;
        while (2 * left < count) left *= 2;
        list_root(leaves, left, node + 1);
        list_root(leaves + left * HASH_BYTES, count - left, node + 1 + HASH_BYTES);
        sha256(node, sizeof node, hash);
    }
}

static PyObject *refuse(const char *message) {
    PyErr_SetString(PyExc_ValueError, message);
    return NULL;
}

static int is_hash(PyObject *value) { return PyBytes_Check(value) && PyBytes_GET_SIZE(value) == HASH_BYTES; }

static PyObject *new_hash(const char *hash) { return PyBytes_FromStringAndSize(hash, HASH_BYTES); }

/* Sets an item, and releases the value. If the value is NULL, its error is passed on. */
static int put(PyObject *dict, PyObject *key, PyObject *value) {
    int status = value ? PyDict_SetItem(dict, key, value) : -1;
    Py_XDECREF(value);
    return status;
}

/* Returns a function whose first argument is this value, and releases the value. */
static PyObject *bound(PyMethodDef *function, PyObject *value) {
    PyObject *result = value ? PyCFunction_New(function, value) : NULL;
    Py_XDECREF(value);
    return result;
}

static PyObject *digest(PyObject *Py_UNUSED(module), PyObject *data) {
    Py_buffer view;
    char hash[HASH_BYTES];
    if (PyObject_GetBuffer(data, &view, PyBUF_SIMPLE) < 0) return NULL;
    sha256(view.buf, view.len, hash);
    PyBuffer_Release(&view);
    return new_hash(hash);
}

static PyObject *root(PyObject *Py_UNUSED(module), PyObject *leaves) {
    char hash[HASH_BYTES];
    if (!PyBytes_Check(leaves) || PyBytes_GET_SIZE(leaves) % HASH_BYTES) return refuse("leaves must be whole hashes");
    list_root(PyBytes_AS_STRING(leaves), PyBytes_GET_SIZE(leaves) / HASH_BYTES, hash);
    return new_hash(hash);
}

/* ---- Reading the tables of the state (protocol/declaring.py) ---- */

static PyObject *get_name; /* "get" */

static PyObject *raw_number(PyObject *part) {
    unsigned long long number = PyLong_AsUnsignedLongLong(part);
    if (number == ULLONG_MAX && PyErr_Occurred()) return NULL;
    char raw[8];
    for (int at = 0; at < 8; at++) raw[at] = (char)(number >> (56 - 8 * at));
    return PyBytes_FromStringAndSize(raw, 8);
}

/* Returns the bytes of one part of a key. */
static PyObject *raw_part(PyObject *part) {
    if (PyBytes_Check(part)) return Py_NewRef(part);
    if (PyUnicode_Check(part)) return PyUnicode_AsUTF8String(part);
    if (PyLong_Check(part)) return raw_number(part);
    if (PyObject_CheckBuffer(part)) return PyBytes_FromObject(part);
    return PyErr_Format(PyExc_TypeError, "a part of a key cannot be of the type %s", Py_TYPE(part)->tp_name);
}

static char *append(char *end, PyObject *bytes) {
    memcpy(end, PyBytes_AS_STRING(bytes), PyBytes_GET_SIZE(bytes));
    return end + PyBytes_GET_SIZE(bytes);
}

enum { PARTS_MAX = 8 }; /* As in declaring.py. */

static PyObject *key_of(PyObject *word, PyObject *const *parts, Py_ssize_t count) {
    if (!count) return Py_NewRef(word);
    if (count > PARTS_MAX) return refuse("a key has too many parts");
    PyObject *raw[PARTS_MAX];
    Py_ssize_t made = 0, size = PyBytes_GET_SIZE(word);
    for (; made < count && (raw[made] = raw_part(parts[made])); made++) size += PyBytes_GET_SIZE(raw[made]);
    PyObject *key = made == count ? PyBytes_FromStringAndSize(NULL, size) : NULL;
    if (key) {
        char *end = append(PyBytes_AS_STRING(key), word);
        for (Py_ssize_t at = 0; at < count; at++) end = append(end, raw[at]);
    }
    for (Py_ssize_t at = 0; at < made; at++) Py_DECREF(raw[at]);
    return key;
}

static PyObject *make_key(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count) {
    if (count != 2 || !PyBytes_Check(arguments[0]) || !PyTuple_Check(arguments[1])) return refuse("it takes a word and parts");
    return key_of(arguments[0], &PyTuple_GET_ITEM(arguments[1], 0), PyTuple_GET_SIZE(arguments[1]));
}

/* A table is a tuple: the word of its keys, its decoded values, and its default. */
static PyObject *get_entry(PyObject *table, PyObject *const *arguments, Py_ssize_t count) {
    if (count < 1) return refuse("it takes a state and the parts of a key");
    PyObject *key = key_of(PyTuple_GET_ITEM(table, 0), arguments + 1, count - 1);
    PyObject *value = key ? PyObject_CallMethodOneArg(arguments[0], get_name, key) : NULL;
    Py_XDECREF(key);
    if (value == Py_None) Py_SETREF(value, Py_NewRef(PyTuple_GET_ITEM(table, 2)));
    else if (value) Py_SETREF(value, PyObject_GetItem(PyTuple_GET_ITEM(table, 1), value));
    return value;
}

static PyObject *new_getter(PyObject *Py_UNUSED(module), PyObject *table) {
    static PyMethodDef function = {"get", (PyCFunction)(void (*)(void))get_entry, METH_FASTCALL, NULL};
    PyObject *word, *decoded, *missing;
    return PyArg_ParseTuple(table, "SOO", &word, &decoded, &missing) ? bound(&function, Py_NewRef(table)) : NULL;
}

/* ---- The buckets of the state, and the nodes below the depth of genesis (merkle/state_tree.py) ---- */

static PyObject *entry_leaves(PyObject *Py_UNUSED(module), PyObject *writes) {
    PyObject *key, *value, *leaves = PyDict_Check(writes) ? PyDict_New() : refuse("writes must be a dictionary");
    for (Py_ssize_t at = 0; leaves && PyDict_Next(writes, &at, &key, &value);) {
        char entry[1 + ENTRY_BYTES] = {0}, leaf[HASH_BYTES];
        if (!PyBytes_Check(key) || !(value == Py_None || PyBytes_Check(value))) {
            Py_SETREF(leaves, refuse("keys and values must be bytes"));
            break;
        }
        sha256(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), entry + 1);
        if (value != Py_None) {
            sha256(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), entry + 1 + HASH_BYTES);
            sha256(entry, sizeof entry, leaf);
        }
        PyObject *key_hash = new_hash(entry + 1);
        if (!key_hash || put(leaves, key_hash, value == Py_None ? Py_NewRef(Py_None) : new_hash(leaf)) < 0) Py_CLEAR(leaves);
        Py_XDECREF(key_hash);
    }
    return leaves;
}

typedef struct {
    unsigned char key[HASH_BYTES];
    char leaf[HASH_BYTES];
    char deletes;
} Write;

/* Python's functions load subtrees, and handle the rare splits and merges. */
typedef struct {
    PyObject *load, *split, *merged, *changed;
    int splits;
} Tree;

static int by_key(const void *left, const void *right) { return memcmp(left, right, HASH_BYTES); }

static int digit_of(const Write *write, int place) { return write->key[place / 2] >> (place % 2 ? 0 : 4) & 15; }

static long index_of(const Write *write, int depth) {
    return ((long)write->key[0] << 16 | write->key[1] << 8 | write->key[2]) >> (24 - 4 * depth);
}

/* Returns a bucket after some writes, which are sorted by key like its entries. */
static PyObject *changed_bucket(PyObject *bucket, const Write *write, const Write *end) {
    Py_ssize_t half = PyBytes_GET_SIZE(bucket) / 2, half_max = half + (end - write) * HASH_BYTES, from = 0, to = 0;
    PyObject *changed = PyBytes_FromStringAndSize(NULL, 2 * half_max);
    if (!changed) return NULL;
    const char *old = PyBytes_AS_STRING(bucket);
    char *keys = PyBytes_AS_STRING(changed), *leaves = keys + half_max;
    while (from < half || write < end) {
        int order = from == half ? 1 : write == end ? -1 : by_key(old + from, write->key);
        if (order < 0 || !write->deletes) {
            memcpy(keys + to, order < 0 ? old + from : (const char *)write->key, HASH_BYTES);
            memcpy(leaves + to, order < 0 ? old + half + from : write->leaf, HASH_BYTES);
            to += HASH_BYTES;
        }
        if (order <= 0) from += HASH_BYTES;
        if (order >= 0) write++;
    }
    if (to < half_max) {
        memmove(keys + to, leaves, to);
        Py_SETREF(changed, PyBytes_FromStringAndSize(keys, 2 * to));
    }
    return changed;
}

static PyObject *changed_subtree(const Tree *, PyObject *, int, PyObject *, const Write *, const Write *, char *);

/* Loads the subtree with this path and hash, applies writes, replaces the hash, and adds the result to `changed`. */
static int change(const Tree *tree, PyObject *path, int digits, const Write *first, const Write *end, char *hash) {
    PyObject *arguments[] = {path, path ? new_hash(hash) : NULL};
    PyObject *old = arguments[1] ? PyObject_Vectorcall(tree->load, arguments, 2, NULL) : NULL;
    PyObject *new = old ? changed_subtree(tree, path, digits, old, first, end, hash) : NULL;
    PyObject *value = new ? new_hash(hash) : NULL;
    int status = value ? put(tree->changed, path, PyTuple_Pack(2, value, new)) : -1;
    Py_XDECREF(arguments[1]), Py_XDECREF(old), Py_XDECREF(new), Py_XDECREF(value);
    return status;
}

static int change_child(const Tree *tree, PyObject *parent, int digits, const Write *first, const Write *end, char *hash) {
    PyObject *fanout = PyLong_FromLong(FANOUT), *digit = PyLong_FromLong(digit_of(first, digits));
    PyObject *base = fanout && digit ? PyNumber_Multiply(parent, fanout) : NULL;
    PyObject *path = base ? PyNumber_Add(base, digit) : NULL;
    int status = change(tree, path, digits + 1, first, end, hash);
    Py_XDECREF(fanout), Py_XDECREF(digit), Py_XDECREF(base), Py_XDECREF(path);
    return status;
}

/* Returns a node after some writes. It becomes a bucket if its entries fit into one. */
static PyObject *changed_node(const Tree *tree, PyObject *path, int digits, PyObject *old, const Write *write, const Write *end) {
    char node[NODE_BYTES], shrinks = 0;
    if (digits == 2 * HASH_BYTES) return refuse("a node is deeper than a key is long");
    memcpy(node, PyBytes_AS_STRING(old), NODE_BYTES);
    while (write < end) {
        const Write *first = write;
        int digit = digit_of(first, digits);
        for (; write < end && digit_of(write, digits) == digit; write++) shrinks |= write->deletes;
        if (change_child(tree, path, digits, first, write, node + 1 + digit * HASH_BYTES) < 0) return NULL;
    }
    if (!shrinks) return PyBytes_FromStringAndSize(node, NODE_BYTES);
    return PyObject_CallFunction(tree->merged, "Oy#OO", path, node, (Py_ssize_t)NODE_BYTES, tree->changed, tree->load);
}

static int is_content(const Tree *tree, PyObject *content) {
    if (!PyBytes_Check(content)) return 0;
    return PyBytes_GET_SIZE(content) == NODE_BYTES ? tree->splits : PyBytes_GET_SIZE(content) % ENTRY_BYTES == 0;
}

/* Returns the content of a subtree after some writes, and sets its hash. Its path has this many digits. */
static PyObject *changed_subtree(
    const Tree *tree, PyObject *path, int digits, PyObject *old, const Write *first, const Write *end, char *hash
) {
    if (!is_content(tree, old)) return refuse("a subtree is neither a bucket nor a node");
    int was_node = PyBytes_GET_SIZE(old) == NODE_BYTES;
    PyObject *new = was_node ? changed_node(tree, path, digits, old, first, end) : changed_bucket(old, first, end);
    if (new && !was_node && tree->splits && PyBytes_GET_SIZE(new) > BUCKET_BYTES_MAX) {
        Py_SETREF(new, PyObject_CallFunctionObjArgs(tree->split, path, new, tree->changed, NULL));
        if (new) Py_SETREF(new, PySequence_GetItem(new, 1));
    }
    if (new && !is_content(tree, new)) Py_SETREF(new, refuse("a subtree is neither a bucket nor a node"));
    if (!new) return NULL;
    Py_ssize_t size = PyBytes_GET_SIZE(new);
    if (size == NODE_BYTES) sha256(PyBytes_AS_STRING(new), size, hash);
    else list_root(PyBytes_AS_STRING(new) + size / 2, size / ENTRY_BYTES, hash);
    return new;
}

/* Returns a copy of all writes, sorted by key. The caller frees it. */
static Write *sorted_writes(PyObject *leaves) {
    Write *writes = PyMem_Calloc(PyDict_GET_SIZE(leaves), sizeof(Write)), *write = writes;
    PyObject *key, *leaf;
    if (!writes) return (Write *)PyErr_NoMemory();
    for (Py_ssize_t at = 0; PyDict_Next(leaves, &at, &key, &leaf); write++) {
        write->deletes = leaf == Py_None;
        if (!is_hash(key) || !(write->deletes || is_hash(leaf))) {
            PyMem_Free(writes);
            return (Write *)refuse("keys and leaves must be hashes");
        }
        memcpy(write->key, PyBytes_AS_STRING(key), HASH_BYTES);
        if (!write->deletes) memcpy(write->leaf, PyBytes_AS_STRING(leaf), HASH_BYTES);
    }
    qsort(writes, write - writes, sizeof(Write), by_key);
    return writes;
}

static PyObject *changed_subtrees(PyObject *Py_UNUSED(module), PyObject *arguments) {
    PyObject *leaves, *level;
    Tree tree;
    int depth;
    if (!PyArg_ParseTuple(arguments, "O!iYOpOOO!", &PyDict_Type, &leaves, &depth, &level, &tree.load, &tree.splits,
                          &tree.split, &tree.merged, &PyDict_Type, &tree.changed))
        return NULL;
    Py_buffer old; /* While it is held, no callback can resize the level. */
    if (PyObject_GetBuffer(level, &old, PyBUF_SIMPLE) < 0) return NULL;
    int fits = 1 <= depth && depth <= DEPTH_MAX && old.len == (Py_ssize_t)HASH_BYTES << 4 * depth;
    Write *writes = fits ? sorted_writes(leaves) : (Write *)refuse("the depth is out of range, or not that of the level");
    const Write *write = writes, *end = writes ? writes + PyDict_GET_SIZE(leaves) : NULL;
    PyObject *hashes = writes ? PyDict_New() : NULL;
    while (hashes && write < end) {
        const Write *first = write;
        long number = index_of(first, depth);
        char hash[HASH_BYTES];
        while (write < end && index_of(write, depth) == number) write++;
        memcpy(hash, (char *)old.buf + number * HASH_BYTES, HASH_BYTES);
        PyObject *index = PyLong_FromLong(number), *path = index ? PyLong_FromLong((1L << 4 * depth) + number) : NULL;
        if (change(&tree, path, depth, first, write, hash) < 0 || put(hashes, index, new_hash(hash)) < 0) Py_CLEAR(hashes);
        Py_XDECREF(index), Py_XDECREF(path);
    }
    PyMem_Free(writes);
    PyBuffer_Release(&old);
    return hashes;
}

/* ---- The levels above the buckets (merkle/state_tree.py) ---- */

/* Returns the place of a hash in a level, or -1. Indexes must ascend, so this one must be above the previous one. */
static Py_ssize_t place_in(PyObject *level, PyObject *index, PyObject *hash, Py_ssize_t previous) {
    Py_ssize_t place = PyLong_AsSsize_t(index);
    if (place > previous && place / FANOUT < PyByteArray_GET_SIZE(level) / FAMILY_BYTES && is_hash(hash)) return place;
    refuse("a hash does not fit into its level");
    return -1;
}

static int put_parent(PyObject *parents, Py_ssize_t place, const char *node) {
    char hash[HASH_BYTES];
    sha256(node, NODE_BYTES, hash);
    PyObject *index = PyLong_FromSsize_t(place / FANOUT);
    int status = index ? put(parents, index, new_hash(hash)) : -1;
    Py_XDECREF(index);
    return status;
}

static PyObject *changed_parents(PyObject *Py_UNUSED(module), PyObject *arguments) {
    PyObject *level, *hashes, *index, *hash;
    if (!PyArg_ParseTuple(arguments, "YO!", &level, &PyDict_Type, &hashes)) return NULL;
    PyObject *parents = PyDict_New();
    char node[NODE_BYTES] = {2}, failed = !parents;
    Py_ssize_t previous = -1;
    for (Py_ssize_t at = 0; !failed && PyDict_Next(hashes, &at, &index, &hash);) {
        Py_ssize_t place = place_in(level, index, hash, previous);
        int is_new_family = previous < 0 || place / FANOUT != previous / FANOUT;
        if ((failed = place < 0 || (is_new_family && previous >= 0 && put_parent(parents, previous, node) < 0))) break;
        if (is_new_family) memcpy(node + 1, PyByteArray_AS_STRING(level) + place / FANOUT * FAMILY_BYTES, FAMILY_BYTES);
        memcpy(node + 1 + place % FANOUT * HASH_BYTES, PyBytes_AS_STRING(hash), HASH_BYTES);
        previous = place;
    }
    if (failed || (previous >= 0 && put_parent(parents, previous, node) < 0)) Py_CLEAR(parents);
    return parents;
}

static PyObject *set_hashes(PyObject *Py_UNUSED(module), PyObject *arguments) {
    PyObject *level, *hashes, *index, *hash;
    if (!PyArg_ParseTuple(arguments, "YO!", &level, &PyDict_Type, &hashes)) return NULL;
    for (Py_ssize_t at = 0, place = -1; PyDict_Next(hashes, &at, &index, &hash);) {
        if ((place = place_in(level, index, hash, place)) < 0) return NULL;
        memcpy(PyByteArray_AS_STRING(level) + place * HASH_BYTES, PyBytes_AS_STRING(hash), HASH_BYTES);
    }
    Py_RETURN_NONE;
}

/* ---- Filling a batch (database.py). LevelDB inserts keys faster if each is close to the previous one ---- */

enum { RANGES = 1 << 12 };

static int range_of(PyObject *key) {
    const unsigned char *bytes = (const unsigned char *)PyBytes_AS_STRING(key);
    return PyBytes_GET_SIZE(key) ? bytes[0] << 4 | bytes[1] >> 4 : 0; /* A zero follows the last byte. */
}

static PyObject *joined(PyObject *area, PyObject *key, PyObject *ending) {
    Py_ssize_t one = PyBytes_GET_SIZE(area), two = one + PyBytes_GET_SIZE(key);
    PyObject *whole = PyBytes_FromStringAndSize(NULL, two + PyBytes_GET_SIZE(ending));
    if (!whole) return NULL;
    memcpy(PyBytes_AS_STRING(whole), PyBytes_AS_STRING(area), one);
    memcpy(PyBytes_AS_STRING(whole) + one, PyBytes_AS_STRING(key), two - one);
    memcpy(PyBytes_AS_STRING(whole) + two, PyBytes_AS_STRING(ending), PyBytes_GET_SIZE(ending));
    return whole;
}

/* Returns whole keys and their values in turns, sorted by the first bits of the keys. No Python runs in between. */
static PyObject **sorted_entries(PyObject *area, PyObject *groups, PyObject *endings, Py_ssize_t *count) {
    Py_ssize_t starts[RANGES + 1] = {0}, size = PyTuple_GET_SIZE(groups);
    PyObject *key, *value;
    int fits = size == PyTuple_GET_SIZE(endings);
    for (Py_ssize_t each = 0; fits && each < size; each++) {
        fits = PyDict_Check(PyTuple_GET_ITEM(groups, each)) && PyBytes_Check(PyTuple_GET_ITEM(endings, each));
        for (Py_ssize_t at = 0; fits && PyDict_Next(PyTuple_GET_ITEM(groups, each), &at, &key, NULL);)
            if ((fits = PyBytes_Check(key))) starts[range_of(key) + 1]++;
    }
    if (!fits) return (PyObject **)refuse("it takes dictionaries with bytes as keys, and an ending for each");
    for (int range = 0; range < RANGES; range++) starts[range + 1] += starts[range];
    PyObject **entries = PyMem_Calloc(*count = starts[RANGES], 2 * sizeof(PyObject *));
    if (!entries) return (PyObject **)PyErr_NoMemory();
    for (Py_ssize_t each = 0; each < size; each++)
        for (Py_ssize_t at = 0; PyDict_Next(PyTuple_GET_ITEM(groups, each), &at, &key, &value);) {
            PyObject **entry = entries + 2 * starts[range_of(key)]++;
            entry[1] = Py_NewRef(value);
            if (!(entry[0] = joined(area, key, PyTuple_GET_ITEM(endings, each)))) return entries;
        }
    return entries;
}

static PyObject *stage_all(PyObject *Py_UNUSED(module), PyObject *arguments) {
    PyObject *put_one, *delete_one, *area, *groups, *endings;
    Py_ssize_t count;
    if (!PyArg_ParseTuple(arguments, "OOSO!O!", &put_one, &delete_one, &area, &PyTuple_Type, &groups, &PyTuple_Type, &endings))
        return NULL;
    PyObject **entries = sorted_entries(area, groups, endings, &count);
    if (!entries) return NULL;
    int failed = PyErr_Occurred() != NULL;
    for (PyObject **entry = entries; entry < entries + 2 * count; entry += 2) {
        int deletes = entry[1] == Py_None;
        PyObject *result = failed ? NULL : PyObject_Vectorcall(deletes ? delete_one : put_one, entry, 2 - deletes, NULL);
        failed = !result;
        Py_XDECREF(result), Py_XDECREF(entry[0]), Py_XDECREF(entry[1]);
    }
    PyMem_Free(entries);
    return failed ? NULL : Py_NewRef(Py_None);
}

/* ---- Memory for Python's objects ----
 * A block creates and frees some megabytes of objects. Python returns each empty arena to the system at once, and gets
 * small pages for the next one. Here arenas come in huge pages, and a few empty ones are kept. */

enum { ARENA_BYTES = 1 << 20, HUGE_BYTES = 2 * ARENA_BYTES, SPARE_MAX = 8 };

static PyObjectArenaAllocator usual; /* It uses mmap, so it can free our arenas too. */
static void *spare[SPARE_MAX];
static int spare_count;

static void *new_arena(void *context, size_t size) {
    if (size != ARENA_BYTES) return usual.alloc(context, size);
    if (spare_count) return spare[--spare_count];
    char *mapped = usual.alloc(context, 2 * HUGE_BYTES);
    if (!mapped) return usual.alloc(context, size);
    size_t before = -(uintptr_t)mapped % HUGE_BYTES;
    if (before) munmap(mapped, before);
    munmap(mapped + before + HUGE_BYTES, HUGE_BYTES - before);
#ifdef MADV_HUGEPAGE
    madvise(mapped + before, HUGE_BYTES, MADV_HUGEPAGE); /* If this fails, small pages work too. */
#endif
    spare[spare_count++] = mapped + before + ARENA_BYTES;
    return mapped + before;
}

static void free_arena(void *context, void *arena, size_t size) {
    if (size == ARENA_BYTES && spare_count < SPARE_MAX) spare[spare_count++] = arena;
    else usual.free(context, arena, size);
}

static PyObject *use_huge_pages(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(nothing)) {
    if (!usual.alloc) {
        PyObject_GetArenaAllocator(&usual);
        PyObject_SetArenaAllocator(&(PyObjectArenaAllocator){usual.ctx, new_arena, free_arena});
    }
    Py_RETURN_NONE;
}

/* ---- The module ---- */

static int find_sha256(void) {
    PyObject *hashlib = PyImport_ImportModule("_hashlib");
    PyObject *name = hashlib ? PyModule_GetFilenameObject(hashlib) : NULL;
    PyObject *file = name ? PyUnicode_EncodeFSDefault(name) : NULL;
    PyErr_Clear(); /* A module that is built into Python has no file. Then the program itself is searched. */
    void *library = dlopen(file ? PyBytes_AS_STRING(file) : NULL, RTLD_LAZY);
    Py_XDECREF(hashlib), Py_XDECREF(name), Py_XDECREF(file);
    return library && (sha256_init = dlsym(library, "SHA256_Init")) && (sha256_update = dlsym(library, "SHA256_Update")) &&
           (sha256_final = dlsym(library, "SHA256_Final"));
}

static PyMethodDef functions[] = {
    {"digest", digest, METH_O, NULL},
    {"root", root, METH_O, NULL},
    {"make_key", (PyCFunction)(void (*)(void))make_key, METH_FASTCALL, NULL},
    {"getter", new_getter, METH_VARARGS, NULL},
    {"entry_leaves", entry_leaves, METH_O, NULL},
    {"changed_subtrees", changed_subtrees, METH_VARARGS, NULL},
    {"changed_parents", changed_parents, METH_VARARGS, NULL},
    {"set_hashes", set_hashes, METH_VARARGS, NULL},
    {"stage_all", stage_all, METH_VARARGS, NULL},
    {"use_huge_pages", use_huge_pages, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "compiled", .m_size = -1, .m_methods = functions};

PyMODINIT_FUNC PyInit_compiled(void) {
    if (!find_sha256()) return PyErr_Format(PyExc_ImportError, "this Python does not offer OpenSSL's SHA256_Init");
    PyObject *module = (get_name = PyUnicode_InternFromString("get")) ? PyModule_Create(&definition) : NULL;
    /* setup.py defines SOURCE as the beginning of this file's SHA-256. */
    if (module && PyModule_AddStringConstant(module, "SOURCE", SOURCE) < 0) Py_CLEAR(module);
    return module;
}
