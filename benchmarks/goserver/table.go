package main

import (
	"slices"
	"sort"
	"sync"
)

// table has the data in a hash map, which is fast for point operations, and a list of sorted keys for scans. The first
// scan after new keys were added sorts the list.
type table struct {
	mu     sync.RWMutex
	values map[string][]byte
	keys   []string // sorted, may contain deleted keys
	added  []string // keys not yet merged into keys
}

func newTable() *table {
	return &table{values: make(map[string][]byte)}
}

func (t *table) get(key []byte) ([]byte, bool) {
	t.mu.RLock()
	value, found := t.values[string(key)]
	t.mu.RUnlock()
	return value, found
}

func (t *table) put(key, value []byte) {
	t.mu.Lock()
	t.putLocked(key, value)
	t.mu.Unlock()
}

func (t *table) putLocked(key, value []byte) {
	if value == nil {
		value = []byte{}
	}
	if _, found := t.values[string(key)]; !found {
		t.added = append(t.added, string(key))
	}
	t.values[string(key)] = value
}

func (t *table) delete(keys ...[]byte) {
	t.mu.Lock()
	for _, key := range keys {
		delete(t.values, string(key))
	}
	t.mu.Unlock()
}

// ordered adds new keys to the sorted ones, and removes deleted ones if they are many. The caller must hold the write
// lock. Only the new keys are sorted, because the build of an index adds some before each of its scans.
func (t *table) ordered() []string {
	if len(t.added) > 0 {
		sort.Strings(t.added)
		merged, rest := make([]string, 0, len(t.keys)+len(t.added)), t.keys
		for _, key := range slices.Compact(t.added) {
			at, isListed := slices.BinarySearch(rest, key)
			merged, rest = append(merged, rest[:at]...), rest[at:]
			if !isListed {
				merged = append(merged, key)
			}
		}
		t.keys, t.added = append(merged, rest...), nil
	}
	if len(t.keys) > 2*len(t.values) {
		t.keys = slices.DeleteFunc(t.keys, func(key string) bool { _, found := t.values[key]; return !found })
	}
	return t.keys
}

// scan calls visit for the pairs in [start, end), in order or in reverse order, until it returns false.
func (t *table) scan(start, end string, reverse bool, visit func(key string, value []byte) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys := t.ordered()
	from, to := sort.SearchStrings(keys, start), len(keys)
	if end != "" {
		to = sort.SearchStrings(keys, end)
	}
	for i := from; i < to; i++ {
		key := keys[i]
		if reverse {
			key = keys[to-1-(i-from)]
		}
		if value, found := t.values[key]; found && !visit(key, value) {
			return
		}
	}
}

func (t *table) deleteRange(start, end string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys := t.ordered()
	from, to := sort.SearchStrings(keys, start), len(keys)
	if end != "" {
		to = sort.SearchStrings(keys, end)
	}
	for i := from; i < to; i++ {
		delete(t.values, keys[i])
	}
}

// compareAndSwap sets or deletes key if it has the expected value. If expectedFound is false, key must not exist.
func (t *table) compareAndSwap(key, expected []byte, expectedFound bool, value []byte, remove bool) (old []byte, found, swapped bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	old, found = t.values[string(key)]
	if found != expectedFound || (found && string(old) != string(expected)) {
		return old, found, false
	}
	if remove {
		delete(t.values, string(key))
	} else {
		t.putLocked(key, value)
	}
	return old, found, true
}
