package restore

import (
	"bytes"
	"errors"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/state"
)

func TestARestoredClusterCanNeitherFenceNorUnfenceASource(t *testing.T) {
	for was, want := range map[linkwire.State]linkwire.State{
		linkwire.Following: linkwire.Following, linkwire.Switching: linkwire.Diverged, linkwire.Switched: linkwire.None,
	} {
		for _, at := range []level.Level{level.Version07, level.Version08} {
			const bump = 1
			var saved, restored bytes.Buffer
			l := linkwire.Link{
				Forward:  true,
				State:    was,
				Attempt:  1,
				Unlifted: []uint64{2},
				Staged:   linkwire.Staged{Parts: 1},
			}
			w := state.NewWriter(&saved, state.Head{Revision: 2, Link: string(l.Append(nil))})
			must(t, errors.Join(
				w.Part(0, []byte("staged")),
				w.Close(),
				copyKeyspace(&restored, &saved, at, func(int64) int64 { return bump }),
			))
			hasPart := bytes.Contains(restored.Bytes(), []byte("staged"))
			r, err := state.NewReader(&restored)
			if err == nil {
				l, err = linkwire.Read([]byte(r.Head().Link))
			}

			revision := int64(2 + bump)
			if want != linkwire.None { // a standby has the revisions of its source
				revision = 2
			}
			if err != nil || l.State != want || l.Forward || l.Attempt != 0 || l.Unlifted != nil || hasPart ||
				r.Head().Revision != revision {
				t.Errorf("%v at level %d has become %+v: %v", was, at, l, err)
			}
			// Replicas of 0.7 would drop the field, and so differ from the others.
			if l.IsInherited() != l.Follows() || l.Inherited != (l.Follows() && at >= level.Version08) {
				t.Errorf("%v at level %d has become %+v", was, at, l)
			}
		}
	}
}
