package main

import (
	"strings"
	"testing"
	"time"
)

func TestTableOfHungCountsThePutsThatBeganDuringTheFault(t *testing.T) {
	frozenAt := time.Now()
	put := func(begin time.Duration, failed bool) timedPut {
		return timedPut{begin: frozenAt.Add(begin * time.Second), failed: failed}
	}
	ours, etcds := hungLosses{{shortLeases: 2, longLeases: 1}}, hungLosses{}
	ours[0].addPuts([]timedPut{put(-1, true), put(4, true), put(9, false), put(31, true)}, frozenAt)
	ours[0].addPuts([]timedPut{put(2, true), put(3, true)}, frozenAt)
	etcds[0].addPuts([]timedPut{put(1, false)}, frozenAt)

	want := "| all endpoints, no keep-alive | 75.0 / 0.0 | 4.0 / 0.0 | 2 / 0 | 1 / 0 |\n"
	if got := hungTable(ours, etcds); !strings.Contains(got, want) {
		t.Errorf("got\n%swant the line\n%s", got, want)
	}
}
