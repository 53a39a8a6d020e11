package boltcounter

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"time"

	"go.etcd.io/bbolt"

	"flotilla"
)

// kind is the kind of the group that has the counters. A kind names a type of state machine. Only
// one group has this kind, so FoundGroup can find the group by it.
const kind = "counters"

// Config returns the part of a node's configuration that concerns the machines.
func (s *Store) Config() flotilla.Config {
	return flotilla.Config{
		Groups:      1, // every cluster has a group 1, which stays empty here
		OpenMachine: s.Machine,
		Kinds:       map[string]flotilla.Kind{kind: {}},
		OpenKind: func(_ string, id flotilla.GroupID) (flotilla.StateMachine, error) {
			return s.Machine(id)
		},
	}
}

// Group returns the group of the counters, and creates it if it does not exist yet. Every node
// calls it at every start.
//
// A new group can begin with the counters of an earlier program that kept them in a bbolt file. One
// node passes that file's path as oldFile, and the others pass "". The file is read only if the
// group does not exist yet.
func Group(ctx context.Context, node *flotilla.Host, oldFile string) (*flotilla.Group, error) {
	if err := node.WaitReady(ctx); err != nil {
		return nil, err
	}
	var existing func(io.Writer) error
	if oldFile != "" {
		existing = func(w io.Writer) error { return writeOld(w, oldFile) }
	}
	// FoundGroup comes from "to found": it creates the group unless there is one of this kind.
	id, err := node.Admin().FoundGroup(ctx, kind, existing)
	if err != nil {
		return nil, err
	}
	return node.Group(id), nil
}

// writeOld writes the earlier program's bucket "counters" in the form that Restore reads.
func writeOld(w io.Writer, path string) error {
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte("counters"))
		if b == nil {
			return fmt.Errorf("%s has no counters", path)
		}
		_, err := writePairs(w, counterKey, b)
		return err
	})
}

// Send proposes the increment c, and returns the counter's new value. After an error, send the same
// c again, at any node. It is applied only once, however often it is sent.
func Send(ctx context.Context, group *flotilla.Group, c Increment) (uint64, error) {
	command, err := json.Marshal(c)
	if err != nil {
		return 0, err
	}

	result, err := group.ProposeWait(ctx, command)
	for flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome && ctx.Err() == nil {
		// Sending the command again is safe only because the machine recognises a repeat.
		result, err = group.ProposeWait(ctx, command)
	}
	if err != nil {
		return 0, err
	}

	n, err := strconv.ParseUint(string(result.Value), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("the command is %s", result.Value)
	}
	return n, nil
}
