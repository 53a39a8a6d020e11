//go:build integration

package contents

import (
	"errors"
	"testing"

	"flotilla"
	"flotilla/server/backup/internal/records"
)

func TestNamesOfOneHistoryAndOfTwo(t *testing.T) {
	const now = 1_800_000_000_000
	const clock, micros = 6e12, now * 1000
	base := func(to flotilla.Index, revision int64) Piece {
		return Piece{Kind: records.KindBase, To: to, Revision: revision, Last: now}
	}
	changes := func(from, to flotilla.Index, revision int64) Piece {
		return Piece{
			Kind:     records.KindChanges,
			From:     from,
			To:       to,
			Revision: revision,
			Last:     now,
		}
	}
	for name, x := range map[string]struct {
		pieces []Piece
		mixed  bool
	}{
		"a backlog is named too low":   {[]Piece{base(1, 5), base(8, clock), changes(1, 9, 5), changes(9, 12, 5), changes(12, 13, clock+9)}, false},
		"a bump in a gap":              {[]Piece{base(1, 5), base(8, 2e14)}, false},
		"a long revision across a gap": {[]Piece{base(1, micros-1234e8-5e8), base(8, micros)}, false},
		"a restore by 0.3 after a gap": {[]Piece{base(1, 5), base(8, micros)}, true},
		"the first history is longer":  {[]Piece{base(1, 5), base(8, clock), changes(9, 12, 7)}, true},
		"it falls below the jump":      {[]Piece{base(1, 5), base(8, clock), changes(1, 9, 4)}, true},
	} {
		err := new(Reader).CheckRevisions(t.Context(), &History{x.pieces})
		if errors.Is(err, ErrMixed) != x.mixed {
			t.Errorf("%s: %v", name, err)
		}
	}
}
