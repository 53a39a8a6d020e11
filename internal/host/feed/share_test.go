package feed

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

var (
	start = Cursor{Group: 1, Index: 5, Term: 1}
	end   = Cursor{Group: 1, Index: 6, Term: 1}
)

func TestAnotherReaderTakesOverAnAbandonedRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var readers Readers
		first, second := readers.Open(start), readers.Open(start)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			_, err := first.Next(ctx, start, func() (*Batch, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			})
			if !errors.Is(err, context.Canceled) {
				t.Errorf("the first reader: %v", err)
			}
		}()
		synctest.Wait()
		go func() {
			synctest.Wait() // until the second reader has joined
			cancel()
		}()
		batch, err := second.Next(t.Context(), start, func() (*Batch, error) { return &Batch{End: end}, nil })
		if err != nil || batch.End != end {
			t.Errorf("the second reader: %v, %v", batch, err)
		}
	})
}

func TestBatchIsKeptOnlyForReadersThatWereOpen(t *testing.T) {
	var readers Readers
	reads := 0
	read := func() (*Batch, error) {
		reads++
		return &Batch{End: end}, nil
	}
	expectReads := func(r *Reader, want int) {
		t.Helper()
		if _, err := r.Next(t.Context(), start, read); err != nil || reads != want {
			t.Fatalf("%d reads, want %d: %v", reads, want, err)
		}
	}
	first, second := readers.Open(start), readers.Open(start)
	expectReads(first, 1)
	expectReads(second, 1)
	late := readers.Open(start)
	expectReads(late, 2)

	for _, r := range []*Reader{first, second, late} {
		r.Close()
	}
	if len(readers.groups) != 0 {
		t.Errorf("%d groups are left without readers", len(readers.groups))
	}
}

func TestKeptBatchesAreBounded(t *testing.T) {
	for _, size := range []int{1, maxKeptBytes / 4} {
		var readers Readers
		fast, _ := readers.Open(start), readers.Open(start)
		read := func() (*Batch, error) { return &Batch{bytes: size}, nil }
		for at := start; at.Index < 2*maxKeptBatches; at.Index++ {
			if _, err := fast.Next(t.Context(), at, read); err != nil {
				t.Fatal(err)
			}
		}
		if got, want := len(fast.group.reads.byCursor), min(maxKeptBatches, maxKeptBytes/size); got != want {
			t.Errorf("%d batches of %d bytes are kept, want %d", got, size, want)
		}
	}
}
