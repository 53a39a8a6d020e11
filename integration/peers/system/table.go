package system

import (
	"encoding/binary"
	"io"
	"maps"
	"slices"
	"sync"
)

// Table is the key-value state that the compared Raft libraries replicate. A command has
// CommandBytes bytes: a key of KeyBytes, followed by its value. The table keeps the last command of
// each key. The zero value is empty.
type Table struct {
	mu   sync.RWMutex
	last map[uint64][CommandBytes]byte
}

// Put applies a command.
func (t *Table) Put(command []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.last == nil {
		t.last = map[uint64][CommandBytes]byte{}
	}
	t.last[binary.BigEndian.Uint64(command)] = [CommandBytes]byte(command)
}

// Get returns a copy of the value of key, zeros if it has none.
func (t *Table) Get(key []byte) []byte {
	t.mu.RLock()
	defer t.mu.RUnlock()
	command := t.last[binary.BigEndian.Uint64(key)]
	return command[KeyBytes:]
}

// Save returns the state in the order of its keys.
func (t *Table) Save() (state []byte) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, key := range slices.Sorted(maps.Keys(t.last)) {
		command := t.last[key]
		state = append(state, command[:]...)
	}
	return state
}

// Load applies a later state that Save has returned. It need not clear the table first, because
// keys are never deleted.
func (t *Table) Load(r io.Reader) error {
	state, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	for command := range slices.Chunk(state, CommandBytes) {
		t.Put(command)
	}
	return nil
}
