package etcd

import (
	"bytes"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
)

// recordingConn keeps what is written to it.
type recordingConn struct {
	net.Conn
	sent bytes.Buffer
}

func (c *recordingConn) Write(p []byte) (int, error) { return c.sent.Write(p) }

// justWritten returns a connection whose last write stays recent, however slowly the test runs.
func justWritten(c net.Conn) *windowPings {
	return &windowPings{Conn: c, wroteAt: time.Now().Add(time.Hour)}
}

func frameOf(kind http2.FrameType, flags http2.Flags, payload []byte) []byte {
	n := len(payload)
	return append([]byte{byte(n >> 16), byte(n >> 8), byte(n), byte(kind), byte(flags), 0, 0, 0, 1}, payload...)
}

// randomUnit returns frames between which nothing may come. Their payloads end like an
// acknowledgement.
func randomUnit(rng *rand.Rand) []byte {
	payload := append(make([]byte, rng.IntN(1<<rng.IntN(15))), windowPingAck...)
	switch rng.IntN(4) {
	case 0:
		return windowPingAck
	case 1:
		return frameOf(http2.FrameData, 0, nil)
	case 2:
		return slices.Concat(frameOf(http2.FrameHeaders, 0, payload), frameOf(http2.FrameContinuation, 0, payload),
			frameOf(http2.FrameContinuation, http2.FlagContinuationEndHeaders, payload))
	}
	return frameOf(http2.FrameData, 0, payload)
}

// writeInChunks cuts a unit anywhere, and often before the bytes that look like an acknowledgement
// or after them.
func writeInChunks(t *testing.T, c net.Conn, rng *rand.Rand, unit []byte) {
	for len(unit) > 0 {
		n := 1 + rng.IntN(len(unit))
		if at := bytes.Index(unit, windowPingAck); at == 0 && rng.IntN(4) > 0 {
			n = len(windowPingAck)
		} else if at > 0 && rng.IntN(2) == 0 {
			n = at
		}
		if written, err := c.Write(unit[:n]); written != n || err != nil {
			t.Fatalf("wrote %d of %d bytes: %v", written, n, err)
		}
		unit = unit[n:]
	}
}

func TestOnlyAnAcknowledgementChangesItsPlace(t *testing.T) {
	synctest.Test(t, onlyAnAcknowledgementChangesItsPlace)
}

func onlyAnAcknowledgementChangesItsPlace(t *testing.T) {
	for seed := range uint64(50) {
		rng, client := rand.New(rand.NewPCG(seed, 0)), &recordingConn{}
		c, pending, maxPending := &windowPings{Conn: client}, 0, 0
		for i := range 300 {
			unit := randomUnit(rng)
			writeInChunks(t, c, rng, unit)
			got := client.sent.Next(client.sent.Len())
			switch {
			case bytes.Equal(got, unit):
			case len(got) == 0 && bytes.Equal(unit, windowPingAck):
				pending++
			case bytes.Equal(got, slices.Concat(windowPingAck, unit)):
				pending--
			default:
				t.Fatalf("seed %d, unit %d: its %d bytes arrived as %d others", seed, i, len(unit), len(got))
			}
			maxPending = max(maxPending, pending)
			if pending < 0 || pending > 1 {
				t.Fatalf("seed %d, unit %d: %d acknowledgements are owed", seed, i, pending)
			}
		}
		if maxPending == 0 {
			t.Fatalf("seed %d: no acknowledgement was held", seed)
		}
	}
}

func TestOtherPingsAreAcknowledgedAtOnce(t *testing.T) {
	t.Parallel()
	client := &recordingConn{}
	ack := append(slices.Clone(windowPingAck[:frameHeaderBytes]), make([]byte, 8)...)
	if _, err := justWritten(client).Write(ack); err != nil || !bytes.Equal(client.sent.Bytes(), ack) {
		t.Fatalf("the client got %x, error %v", client.sent.Bytes(), err)
	}
}

func TestAcknowledgementIsTakenFromTheFrontOfAWrite(t *testing.T) {
	t.Parallel()
	client, answer := &recordingConn{}, frameOf(http2.FrameData, 0, []byte("answer"))
	both := slices.Concat(windowPingAck, answer)
	n, err := justWritten(client).Write(both)
	if n != len(both) || err != nil || !bytes.Equal(client.sent.Bytes(), answer) {
		t.Fatalf("wrote %d of %d bytes, and the client got %x, error %v", n, len(both), client.sent.Bytes(), err)
	}
}
