package judge

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/internal/testutil/history"
)

// Register judges the complete history of one key of kv as that of a linearizable register. The key
// must not have existed before the operations.
func (b *Board) Register(ops []history.Op) { b.register(ops, timeout) }

func (b *Board) register(ops []history.Op, limit time.Duration) {
	for _, op := range ops {
		if op.Outcome == history.Refused {
			b.Count(NothingRefused, 1)
		}
	}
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

// WriteLog judges the reads of the long-lived keys of one group by a history.WriteLog. It is safe
// for concurrent use.
type WriteLog struct {
	board  *Board
	group  string
	writes history.WriteLog
}

// NewWriteLog returns the log of a group whose keys do not exist yet.
func (b *Board) NewWriteLog(group string) *WriteLog { return &WriteLog{board: b, group: group} }

// Put records a put that is about to be sent, with a value that no other has. The caller reports
// its outcome to done.
func (l *WriteLog) Put(key, value string) (done func(o history.Outcome, revision int64)) {
	record := l.writes.Put(key, value)
	return func(o history.Outcome, revision int64) {
		record(o, revision)
		if o == history.Refused {
			l.board.Count(NothingRefused, 1)
		}
	}
}

// Lose allows the writes with revisions between final and next to be missing.
func (l *WriteLog) Lose(final, next int64) { l.writes.Lose(final, next) }

// Read judges a linearizable read of one key at a node.
func (l *WriteLog) Read(node int, began time.Time, key string, found history.Item) {
	l.check(Fresh, fmt.Sprintf("node %d", node), began, key, found)
}

// ReadAll judges a linearizable read of all keys.
func (l *WriteLog) ReadAll(began time.Time, found map[string]history.Item) {
	keys := slices.AppendSeq(l.writes.Keys(), maps.Keys(found))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		l.check(NothingLost, "a read of all keys", began, key, found[key])
	}
}

func (l *WriteLog) check(judge Name, reader string, began time.Time, key string, found history.Item) {
	l.board.Count(judge, 1)
	if err := l.writes.CheckRead(began, key, found); err != nil {
		if errors.Is(err, history.ErrRefusedApplied) {
			judge = NothingRefused
		}
		l.board.reject(judge, fmt.Sprintf("%s, %s: %v", l.group, reader, err), asJSON(l.writes.Writes(key)))
	}
}
