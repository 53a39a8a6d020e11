package judge

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/internal/testutil/history"
)

// Register checks that the operations on one key of the kv store are linearizable, as if the key
// were a single variable (a register). ops must be the key's complete history, and the key must not
// have existed before it.
//
// The results go to two judges, which are the Board's named checks. NothingRefused demands that a
// write which the cluster refused is never applied. KVLinearizable gets all other violations.
func (b *Board) Register(ops []history.Op) { b.register(ops, timeout) }

// register is Register with a time limit for the search for a linear order.
func (b *Board) register(ops []history.Op, limit time.Duration) {
	for _, op := range ops {
		if op.Outcome == history.Refused {
			b.Count(NothingRefused, 1)
		}
	}
	// result.Ordered is the number of operations that the search had to put in order.
	result := history.Check(ops, limit)
	b.Count(KVLinearizable, result.Ordered)
	switch err := result.Err; {
	case errors.Is(err, history.ErrRefusedApplied):
		b.reject(NothingRefused, err.Error(), asJSON(ops))
	case errors.Is(err, history.ErrNotLinearizable):
		b.reject(KVLinearizable, err.Error(), evidenceFile{".html", result.Visualize}, asJSON(ops))
	case err != nil:
		b.reject(KVLinearizable, err.Error(), asJSON(ops))
	}
}

// WriteLog checks the reads of one group's long-lived keys, which are overwritten throughout a run
// and never deleted. It records every put in a history.WriteLog, and reports to the Board each read
// that returns a value which the key cannot have held. It is safe for concurrent use.
type WriteLog struct {
	board  *Board
	group  string
	writes history.WriteLog
}

// NewWriteLog returns the log of a group whose keys do not exist yet.
func (b *Board) NewWriteLog(group string) *WriteLog { return &WriteLog{board: b, group: group} }

// Put records a put that is about to be sent. No other put may have the same value. The caller
// reports the put's outcome to done.
func (l *WriteLog) Put(key, value string) (done func(o history.Outcome, revision int64)) {
	record := l.writes.Put(key, value)
	return func(o history.Outcome, revision int64) {
		record(o, revision)
		if o == history.Refused {
			// Later reads verify that this put was not applied, so it counts as checked.
			l.board.Count(NothingRefused, 1)
		}
	}
}

// Lose records that the cluster has announced the loss of the revisions above final and below next.
// Reads need not find the writes with those revisions.
func (l *WriteLog) Lose(final, next int64) { l.writes.Lose(final, next) }

// Read checks a linearizable read of one key at a node. began is when the read was sent, and found
// is its result. A stale result is a violation for the judge Fresh.
func (l *WriteLog) Read(node int, began time.Time, key string, found history.Item) {
	l.check(Fresh, fmt.Sprintf("node %d", node), began, key, found)
}

// ReadAll checks a linearizable read of all keys. It checks each key that was put or found, so a
// missing key is noticed too. A stale or missing value is a violation for the judge NothingLost.
func (l *WriteLog) ReadAll(began time.Time, found map[string]history.Item) {
	keys := slices.AppendSeq(l.writes.Keys(), maps.Keys(found))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		l.check(NothingLost, "a read of all keys", began, key, found[key])
	}
}

// check checks what one read found under key, and reports to judge. If the value stems from a
// refused put, the violation goes to NothingRefused instead. reader describes the read in the
// violation's text.
func (l *WriteLog) check(judge Name, reader string, began time.Time, key string, found history.Item) {
	l.board.Count(judge, 1)
	if err := l.writes.CheckRead(began, key, found); err != nil {
		if errors.Is(err, history.ErrRefusedApplied) {
			judge = NothingRefused
		}
		l.board.reject(judge, fmt.Sprintf("%s, %s: %v", l.group, reader, err), asJSON(l.writes.Writes(key)))
	}
}
