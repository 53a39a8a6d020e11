package courier

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"testing"
	"time"

	"flotilla/epoch"
	"flotilla/snapshotstream"
)

// FuzzAnswer: no bytes make parseResponse panic, and it accepts only the canonical encoding.
func FuzzAnswer(f *testing.F) {
	for _, a := range []response{
		{outcome: outcomeContinue, offset: 4096, window: 1024},
		{outcome: outcomeStored},
		{outcome: outcomeRefused, reason: snapshotstream.ReasonNoSpace, detail: "full"},
	} {
		f.Add(appendResponse(nil, &a))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) >= 4 {
			// or nothing would get past the checksum
			binary.BigEndian.PutUint32(b[len(b)-4:], crc32.Checksum(b[:len(b)-4], crc32.MakeTable(crc32.Castagnoli)))
		}
		if a, err := parseResponse(b); err == nil && !bytes.Equal(appendResponse(nil, &a), b) {
			t.Fatalf("%+v does not survive", a)
		} else if err != nil && !errors.Is(err, snapshotstream.ErrCorrupt) {
			t.Fatalf("untyped: %v", err)
		}
	})
}

// scriptedConn is a connection that replays fixed bytes and ignores what is written to it.
type scriptedConn struct{ io.Reader }

func (scriptedConn) Write(p []byte) (int, error) { return len(p), nil }

// sessionOf returns all bytes that a sender writes in a session.
func sessionOf(t testing.TB, n int) []byte {
	t.Helper()
	x := source(t, 4, 20, n)
	h := x.Header()
	frame := func(dst []byte, kind frameKind, payload []byte) []byte {
		return append(appendPrefix(dst, kind, len(payload), epoch.Stamp{}), payload...)
	}
	b := frame(nil, frameHeader, snapshotstream.AppendHeader(nil, &h))
	for offset := uint64(0); offset < h.BodyLength; offset += chunk {
		record, err := x.Chunk(nil, offset)
		must(t, err)
		b = frame(b, frameChunk, record)
	}
	trailer, err := x.Trailer()
	must(t, err)
	return frame(b, frameTrailer, trailer)
}

// FuzzReceive: whatever a peer sends, a receiver does not panic, and what it installs is intact.
func FuzzReceive(f *testing.F) {
	whole := sessionOf(f, 2*chunk+5)
	f.Add(whole)
	f.Add(sessionOf(f, 0))
	f.Add(whole[:len(whole)/2])
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := snapshotstream.Open(snapshotstream.Config{Dir: t.TempDir(), ReserveBytes: 1})
		must(t, err)
		h, err := receiveSnapshot(context.Background(), scriptedConn{bytes.NewReader(b)}, s, sessionConfig{})
		held := s.List(4)
		if (err == nil) != (len(held) == 1) && h.Group == 4 {
			t.Fatalf("held %v: %v", held, err)
		}
		for _, h := range held {
			x, err := s.Open(4, h.Index)
			must(t, err)
			body, err := x.Body()
			if err == nil {
				_, err = io.Copy(io.Discard, body)
			}
			must(t, errors.Join(err, x.Close()))
		}
	})
}

// responseBytes returns the bytes of these responses of a receiver.
func responseBytes(list ...response) []byte {
	var b []byte
	for _, a := range list {
		payload := appendResponse(nil, &a)
		b = append(appendPrefix(b, frameResponse, len(payload), epoch.Stamp{}), payload...)
	}
	return b
}

// A sender stops if the receiver's responses violate the protocol.
func TestInvalidResponses(t *testing.T) {
	x := source(t, 4, 20, 2*chunk+5)
	proceed := func(offset, window uint64) response {
		return response{outcome: outcomeContinue, offset: offset, window: window}
	}
	const size = 2*chunk + 5
	for name, list := range map[string][]response{
		"amid a chunk":        {proceed(7, 1)},
		"beyond the end":      {proceed(size+1, 1)},
		"back":                {proceed(chunk, 1), proceed(0, 1)},
		"ahead":               {proceed(0, 1), proceed(2*chunk, 1)},
		"the same again":      {proceed(0, 1), proceed(0, 1)},
		"held before the end": {proceed(0, 1), {outcome: outcomeStored}},
		"on and on":           {proceed(size, 1), proceed(size, 1)},
	} {
		_, err := sendSnapshot(t.Context(), scriptedConn{bytes.NewReader(responseBytes(list...))}, x, sessionConfig{})
		if !errors.Is(err, ErrPeer) {
			t.Errorf("%s: %v", name, err)
		}
	}

	sent, err := sendSnapshot(
		t.Context(),
		scriptedConn{
			bytes.NewReader(responseBytes(
				proceed(chunk, 1),
				proceed(2*chunk, 99),
				proceed(size, 1),
				response{outcome: outcomeStored},
			)),
		},
		x,
		sessionConfig{},
	)
	if err != nil || sent != (sentRange{From: chunk, Bytes: chunk + 5}) {
		t.Errorf("an honest one: %+v, %v", sent, err)
	}
}

// FuzzSend: whatever a peer answers, a sender does not panic and comes to an end.
func FuzzSend(f *testing.F) {
	f.Add(responseBytes(
		response{outcome: outcomeContinue, window: 1 << 20},
		response{outcome: outcomeContinue, offset: 2*chunk + 5, window: 1},
		response{outcome: outcomeStored},
	))
	f.Add(responseBytes(response{outcome: outcomeStored}))
	f.Add(responseBytes(response{outcome: outcomeContinue, offset: chunk, window: 1}))
	x := source(f, 4, 20, 2*chunk+5)
	f.Fuzz(func(t *testing.T, b []byte) {
		sent, err := sendSnapshot(context.Background(), scriptedConn{bytes.NewReader(b)}, x, sessionConfig{})
		if err == nil && sent.Bytes > 2*chunk+5 {
			t.Fatalf("sent %+v", sent)
		}
	})
}

func (scriptedConn) SetDeadline(time.Time) error { return nil }
