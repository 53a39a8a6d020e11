package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/tenantpast"
	"flotilla/internal/util/phrase"
	"flotilla/server/backup"
)

// These are the values of the flag --values of "backup history".
const valuesShort, valuesWhole, valuesDiff = "short", "whole", "diff"

// lineValueBytes is how much of a value a line of a history shows with valuesShort.
const lineValueBytes = 80

// historyFormat has the values of --output and --values.
type historyFormat struct{ mode, values string }

// changeJSON is the JSON form of a change, or of a key that follows a marker.
type changeJSON struct {
	Type backup.EntryKind `json:"type"`
	Time string           `json:"time"`
	etcdclient.PairJSON
	Copied bool `json:"copied,omitempty"`
}

// markerJSON is the JSON form of a marker, and of the last line, whose type is "end".
type markerJSON struct {
	Type     backup.EntryKind `json:"type"`
	Time     string           `json:"time"`
	Revision int64            `json:"revision"`
	After    string           `json:"after,omitempty"`
	// MayMissWrites is set only in the last line.
	MayMissWrites bool `json:"may_lack_writes,omitempty"`
}

// printHistory prints the entries of h, and then where they end.
func (f historyFormat) printHistory(ctx context.Context, out io.Writer, h *backup.KeyHistory, judged tenantpast.HistoryEnd) error {
	for e, err := range h.All() {
		err = errors.Join(err, ctx.Err())
		if err == nil {
			err = f.printEntry(out, e)
		}
		if err != nil {
			return err
		}
	}
	end := markerJSON{Type: "end", Time: formatTime(judged.Reach), Revision: h.Revision, MayMissWrites: h.MayMissWrites}
	return printLine(out, f.mode, end, func() string {
		if end.MayMissWrites {
			return fmt.Sprintf("%s  revision %d: the list ends here; by this time there may have been further writes, at another site or lost in a recovery",
				end.Time, end.Revision)
		}
		if h.Missing != nil {
			return fmt.Sprintf("%s  revision %d: the list ends here, and may lack changes", end.Time, end.Revision)
		}
		if judged.IsEarly {
			return fmt.Sprintf("%s  revision %d: the list ends here, before the period does", end.Time, end.Revision)
		}
		return fmt.Sprintf("%s  revision %d: the list is complete up to this time", end.Time, end.Revision)
	})
}

func (f historyFormat) printEntry(out io.Writer, e backup.Entry) error {
	at := formatTime(time.UnixMilli(e.Time))
	if e.Pair.Key != nil {
		return printLine(out, f.mode, changeJSON{e.Kind, at, pairAsJSON(e.Pair), e.Copied}, func() string {
			if e.Copied {
				at = "copied " + at
			}
			if e.Kind == backup.EntryState {
				return "    " + f.describePair(e.Pair)
			}
			return fmt.Sprintf("%s  revision %d: %s %s", at, e.Revision, e.Kind, f.describeChange(e))
		})
	}

	marker := markerJSON{Type: e.Kind, Time: at, Revision: e.Revision}
	if e.After != 0 {
		marker.After = formatTime(time.UnixMilli(e.After))
	}
	return printLine(out, f.mode, marker, func() string {
		what := map[backup.EntryKind]string{
			backup.EntryBegin:    "the backup of this keyspace begins here",
			backup.EntryRestore:  "the keyspace was restored, and the backup lacks any changes since " + marker.After,
			backup.EntryTakeover: "the keyspace was replaced after another site had taken the writes, which are not listed",
			backup.EntryGap:      "the backup lacks the changes since " + marker.After,
			backup.EntryRecovery: "the keyspace was recovered or promoted, and may have lost writes",
		}[e.Kind]
		return fmt.Sprintf("%s  revision %d: %s; of the selected keys, only those indented below exist", at, e.Revision, what)
	})
}

// describeChange returns the key of a put or a deletion, and what f shows of its values.
func (f historyFormat) describeChange(e backup.Entry) string {
	key, before, after := escape.Bytes(e.Pair.Key), version{"before", e.Previous}, version{"after", e.Pair}
	if e.Kind == backup.EntryDelete {
		after.KeyValue = mvccwire.KeyValue{}
	}
	switch {
	case f.values == valuesDiff:
		return key + describeVersions(before, after)
	case !after.exists():
		return key
	}
	return f.describePair(e.Pair)
}

// describePair returns "KEY = VALUE", with the lease if there is one.
func (f historyFormat) describePair(p mvccwire.KeyValue) string {
	limit := lineValueBytes
	if f.values == valuesWhole {
		limit = len(p.Value)
	}
	return escape.Bytes(p.Key) + describeLease(p.Lease) + " = " + shorten(p.Value, limit)
}

// historyNotes returns what the lines of h do not say. Above all, the empty history of a mistyped
// key must not look like that of a key which has not changed.
func historyNotes(q backup.KeyQuery, h *backup.KeyHistory) (notes []string) {
	if h.AtSince > 0 && isFinerThanBackup(q.Since) {
		notes = append(notes, fmt.Sprintf("the list begins with %s in the millisecond of --since, which may have come before it",
			phrase.Plural(h.AtSince, "change")))
	}
	if h.Changes > 0 {
		return notes
	}

	var note string
	switch isPrefix := q.Keys.End != nil; {
	case isPrefix && h.Existed:
		note = "keys with this prefix existed in the listed period, but no change of them is listed"
	case isPrefix:
		note = "no key with this prefix existed in the listed period"
	case h.Existed:
		note = fmt.Sprintf("the key %q existed in the listed period, but no change of it is listed", q.Keys.Key)
	default:
		note = fmt.Sprintf("the key %q did not exist in the listed period", q.Keys.Key)
	}
	if !h.Existed && (h.HasRestore || h.Missing != nil) {
		note += ", unless it was created and deleted during a gap in the backup"
	}
	if h.Longer != nil {
		note += fmt.Sprintf("; other keys begin with it, such as %q, and --prefix selects them", h.Longer)
	} else if q.Keys.End == nil {
		note += "; no other key begins with it"
	}
	return append(notes, note)
}

func describeLease(id int64) string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf(" (lease %s)", etcdclient.LeaseID(id))
}

func pairAsJSON(p mvccwire.KeyValue) etcdclient.PairJSON {
	return etcdclient.PairAsJSON(&mvccpb.KeyValue{
		Key: p.Key, Value: p.Value, Lease: p.Lease,
		CreateRevision: p.CreateRevision, ModRevision: p.ModRevision, Version: p.Version,
	})
}
