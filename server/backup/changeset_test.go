package backup_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/read"
)

// changes answers q for keyspace "a", with a line for each key. Unless q has groups, all may be
// read.
func (c *cluster) changes(q read.ChangeQuery) (lines []string, doubt, err error) {
	r := c.reader()
	q.Name = "a"
	if q.Groups == nil {
		q.Groups, _ = r.Groups(c.t.Context(), "a")
	}
	set, err := r.ChangeSet(c.t.Context(), q)
	if err != nil {
		return nil, nil, err
	}
	defer set.Close()
	check(c.t, r.FindLaterWrites(c.t.Context(), set))

	describe := func(p mvccwire.KeyValue) string {
		if p.ModRevision == 0 {
			return ""
		}
		return fmt.Sprintf("%s @%d", p.Value, p.ModRevision)
	}
	for change, err := range set.All() {
		check(c.t, err)
		lines = append(lines, changeLine(string(change.Key), describe(change.Before), describe(change.After), change.WrittenLater))
	}
	return lines, set.Doubt, nil
}

func changeLine(key, before, after string, isWrittenLater bool) string {
	line := fmt.Sprintf("%s: %s -> %s", key, before, after)
	if isWrittenLater {
		line += "written later"
	}
	return line
}

// writtenIn returns the keys that some steps have put or deleted.
func writtenIn(steps []ledgerStep) map[string]bool {
	keys := map[string]bool{}
	for _, step := range steps {
		for _, line := range step.lines {
			if kind, rest, _ := strings.Cut(line, " "); kind == "put" || kind == "delete" {
				key, _, _ := strings.Cut(rest, "=")
				keys[key] = true
			}
		}
	}
	return keys
}

// checkChanges compares the backup with the steps, for a random range of revisions from each step.
func (l *ledger) checkChanges() {
	isMarker := func(s ledgerStep) bool { return len(s.lines) > 0 && !strings.Contains(s.lines[0], " ") }
	for from := 1; from < len(l.steps); from++ {
		to := min(from+l.random.IntN(4), len(l.steps)-1)
		before, after := l.steps[from-1], l.steps[to]
		if after.revision == before.revision {
			continue
		}
		q := read.ChangeQuery{First: before.revision + 1, Last: after.revision}
		prefixes := [][]string{{""}, {"2/", "0/", "0/3"}, {"1/", ""}}[l.random.IntN(3)]
		for _, prefix := range prefixes {
			q.Keys = append(q.Keys, mvccwire.PrefixRange([]byte(prefix)))
		}
		got, doubt, err := l.changes(q)
		if slices.ContainsFunc(l.steps[from:to+1], isMarker) {
			if err == nil {
				l.t.Errorf("the revisions %d..%d include a restore, and gave %q", q.First, q.Last, got)
			}
			continue
		}

		var want []string
		later := writtenIn(l.steps[to+1:])
		for _, key := range slices.Sorted(maps.Keys(writtenIn(l.steps[from : to+1]))) {
			if slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) }) {
				isDeletion := before.keys[key] != "" && after.keys[key] == ""
				want = append(want, changeLine(key, before.keys[key], after.keys[key], isDeletion && later[key]))
			}
		}
		if err != nil || doubt != nil || !slices.Equal(got, want) {
			l.t.Errorf("revisions %d..%d of %q: got %q, %v, %v\nwant %q", q.First, q.Last, prefixes, got, doubt, err, want)
		}
	}
}
