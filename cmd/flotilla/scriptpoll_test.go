package main

import (
	"regexp"
	"strconv"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

// cmdPoll is "poll COUNT REGEXP program args...": the program runs again until its output has COUNT matches, for a minute at most.
// It is for the view of one node, which may lag behind what another node has acknowledged.
func cmdPoll(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: poll COUNT regexp program [args...]")
	}
	count, err := strconv.Atoi(args[0])
	ts.Check(err)
	want := regexp.MustCompile("(?m)" + args[1])
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); <-time.After(100 * time.Millisecond) {
		if err = ts.Exec(args[2], args[3:]...); err == nil && len(want.FindAllString(ts.ReadFile("stdout"), -1)) == count {
			return
		}
	}
	ts.Fatalf("never %d matches of %q; last error: %v", count, args[1], err)
}
