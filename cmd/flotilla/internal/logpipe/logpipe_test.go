package logpipe

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestLineIsWrittenBeforeWriteReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		fmt.Fprint(New(&out, nil), "last words")
		if out.String() != "last words" {
			t.Errorf("the reader has %q", &out)
		}
	})
}

func TestUnreadPipeBlocksNoWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lines, size = 3000, 1024
		r, pipe := io.Pipe()
		var w *Writer
		w = New(pipe, func(n int) { fmt.Fprint(w, "dropped ", n) })
		var all bytes.Buffer
		began := time.Now()
		for i := range lines {
			fmt.Fprintf(io.MultiWriter(w, &all), "%*d", size, i)
		}

		w.Flush()
		if time.Since(began) > writeTimeout+flushTimeout || !w.Stalled() {
			t.Errorf("writing took %v; stalled: %v", time.Since(began), w.Stalled())
		}

		go func() {
			w.Flush()
			pipe.Close()
		}()
		const kept = 1 + maxQueued/size
		got, _ := io.ReadAll(r)
		want := fmt.Sprint(all.String()[:kept*size], "dropped ", lines-kept)
		if string(got) != want || w.Stalled() {
			t.Errorf("the reader gets %d bytes, want %d; stalled: %v", len(got), len(want), w.Stalled())
		}
	})
}
