package library_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"flotilla"
	"flotilla/integration/clustertest"
)

// BenchmarkFeed writes one command at a time, and waits until every reader has it. The readers are
// at the node of the group's only replica, or at another one, which is 1 ms away.
func BenchmarkFeed(b *testing.B) {
	for _, place := range []string{"local", "remote"} {
		for _, readers := range []int{0, 1, 10, 100, 1000} {
			b.Run(fmt.Sprintf("%s/readers=%d", place, readers), func(b *testing.B) {
				c := clustertest.Start(b, 2, flotilla.Config{Groups: 1, Replication: 1, NewMachine: newTally})
				leader := c.Leader(1)
				readAt := leader
				if place == "remote" {
					readAt = 3 - leader
				}
				benchmarkFeed(b, c.Node(leader).Group(1), c.Node(readAt).Group(1), readers)
			})
		}
	}
}

func benchmarkFeed(b *testing.B, writeTo, readFrom *flotilla.Group, readers int) {
	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	delivered := make(chan error, 2*readers)
	for range readers {
		running.Go(func() {
			for _, err := range readFrom.Changes(ctx, flotilla.Cursor{}) {
				delivered <- err
			}
		})
	}

	command := make([]byte, 128)
	writeAndDeliver := func() {
		_, err := writeTo.ProposeWait(ctx, command)
		check(b, err)
		for range readers {
			if err := <-delivered; err != nil {
				b.Fatal(err)
			}
		}
	}
	writeAndDeliver() // so that all readers have started
	b.ReportAllocs()
	for b.Loop() {
		writeAndDeliver()
	}
}
