//go:build integration

package contents

import (
	"errors"
	"strings"
	"testing"
	"time"

	"flotilla/server/backup/internal/records"
)

// A replica that is cut off can ship a base long after the keyspace has left that state.
func TestLateBaseDoesNotReachIntoAGap(t *testing.T) {
	l := &History{[]Piece{
		{Kind: records.KindBase, To: 1, First: 100, Last: 100},
		{Kind: records.KindChanges, From: 1, To: 5, First: 200, Last: 200},
		{Kind: records.KindBase, To: 5, First: 800, Last: 800},
		{Kind: records.KindBase, To: 9, First: 900, Last: 900},
	}}
	for _, at := range []int64{500, 850} {
		c, err := ChooseChain([]*History{l}, Moment{Time: time.UnixMilli(at)})
		if !errors.Is(err, ErrNoMoment) {
			t.Errorf("at %d: the state at index %d, %v", at, c.End.To, err)
		}
	}
	if end := l.Spans()[0].To.UnixMilli(); end != 200 {
		t.Errorf("the first span ends at %d", end)
	}
}

// A command has the time at which its leader proposed it. So the first one after a base can be
// older than the base.
func TestGapEndsAtABaseWhateverTheTimes(t *testing.T) {
	l := &History{[]Piece{
		{Kind: records.KindBase, To: 1, First: 100, Last: 100},
		{Kind: records.KindBase, To: 9, First: 900, Last: 900},
		{Kind: records.KindChanges, From: 9, To: 12, First: 899, Last: 950},
	}}
	if beyond := l.Chains()[0].AfterGap; beyond.Kind != records.KindBase {
		t.Errorf("verify would report lost objects before %+v", beyond.Extent)
	}
}

func TestListedEndOfAReplacedKeyspaceCanBeRestored(t *testing.T) {
	replaced := &History{[]Piece{
		{Kind: records.KindBase, Group: 2, To: 1, First: 100, Last: 100},
		{Kind: records.KindChanges, Group: 2, From: 1, To: 5, First: 200, Last: 510},
	}}
	histories := []*History{
		replaced,
		{[]Piece{{Kind: records.KindBase, Group: 3, To: 1, First: 500, Last: 900}}},
	}
	c, err := ChooseChain(histories, Moment{Time: replaced.Spans()[0].To})
	if err != nil || c.Base.Group != 2 {
		t.Errorf("the listed end leads to group %d: %v", c.Base.Group, err)
	}

	for _, at := range []int64{509, 511} {
		c, err := ChooseChain(histories, Moment{Time: time.UnixMilli(at)})
		if !errors.Is(err, ErrNoMoment) {
			t.Fatalf("at %d, group %d stands in for its successor: %v", at, c.Base.Group, err)
		}
		if !strings.Contains(err.Error(), "--group 2 --as NEW") {
			t.Errorf("at %d, the refusal does not offer the earlier keyspace: %v", at, err)
		}
	}
}
