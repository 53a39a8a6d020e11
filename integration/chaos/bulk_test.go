package main

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestOnlyTheLastWritesPassForTheLargeKeyspace(t *testing.T) {
	b := bulk{written: []int64{2, 7}}
	flipped := bulkValue(1)
	flipped[len(flipped)-1] ^= 1
	for name, got := range map[string][]*mvccpb.KeyValue{
		"right":       {{Key: bulkKey(1), Value: bulkValue(1), ModRevision: 7}},
		"missing":     nil,
		"stale":       {{Key: bulkKey(1), Value: bulkValue(1), ModRevision: 2}},
		"flipped":     {{Key: bulkKey(1), Value: flipped, ModRevision: 7}},
		"a neighbour": {{Key: bulkKey(1), Value: bulkValue(0), ModRevision: 7}},
	} {
		if err := b.compare(1, 2, got); (err == nil) != (name == "right") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestTheReportMarksAThresholdThatWasNotPassed(t *testing.T) {
	var s sizes
	s.observe(keyspaceSize, 276<<10)
	s.observe(keyspaceSize, 1)
	line := s.lines()[keyspaceSize]
	if !strings.Contains(line, "276 KiB; above 32 KiB") || !strings.Contains(line, "NOT above 1.0 MiB") {
		t.Error(line)
	}
}
