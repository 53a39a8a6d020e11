package courier

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/epoch"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// A damaged local file is set aside and no longer offered, so that the engine creates another one.
func TestDamagedLocalFile(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *testNetwork, a, _ *node) {
		a.make(10, 40*chunk)
		a.make(20, 40*chunk)
		at := slices.IndexFunc(a.disk.Paths(), func(p string) bool {
			return strings.Contains(p, "20-") && filepath.Ext(p) == ".snap"
		})
		must(t, a.disk.Flip(a.disk.Paths()[at], 30*chunk*8))
		if err := a.deliver(2, 20, 1); !errors.Is(err, snapshotstream.ErrCorrupt) {
			t.Fatal(err)
		}

		if h, ok := a.store.Newest(group); !ok || h.Index != 10 {
			t.Errorf("the newest is at %d", h.Index)
		}
		if err := a.deliver(2, 20, 15); !errors.Is(err, snapshotstream.ErrNotHeld) {
			t.Errorf("again: %v", err)
		}
		if err := a.deliver(2, 10, 1); err != nil {
			t.Errorf("the one before: %v", err)
		}
	})
}

// An error of the receiver's store reaches the sender's engine unchanged.
func TestStoreRefuses(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *testNetwork, a, b *node) {
		a.make(20, 400*chunk)
		b.disk.Limit(100 * chunk)
		var refused *snapshotstream.RefusedError
		err := a.deliver(2, 20, 1)
		if !errors.As(err, &refused) || refused.Reason != snapshotstream.ReasonNoSpace {
			t.Error(err)
		}
		synctest.Wait()
		if len(b.failed) != 1 || len(b.installs()) != 0 {
			t.Errorf("reported %v", b.failed)
		}
	})
}

// A group's machine installs one snapshot at a time. What came meanwhile, or could not be
// installed, is not lost: it is installed when any is offered again, even an older one.
func TestInstalls(t *testing.T) {
	bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
		c := w.node(3, nil)
		c.make(20, 5*chunk)
		a.make(20, 5*chunk)
		a.make(30, 5*chunk)
		release := make(chan error)
		b.install = func(ctx context.Context, s wire.Snapshot) error {
			select {
			case err := <-release:
				return err
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		must(t, a.deliver(2, 30, 25))
		if err := a.deliver(2, 30, 25); wire.CodeOf(err) != wire.CodeOverloaded {
			t.Errorf("amid an install: %v", err)
		}

		release <- errors.New("machine says no")
		synctest.Wait()
		if len(b.failed) != 1 || !strings.Contains(b.failed[0].Error(), "machine says no") {
			t.Errorf("reported %v", b.failed)
		}

		var refused *snapshotstream.RefusedError
		err := c.deliver(2, 20, 1)
		if !errors.As(err, &refused) || refused.Reason != snapshotstream.ReasonOvertaken {
			t.Errorf("an older one: %v", err)
		}
		if got := b.installs(); !slices.Equal(got, []wire.Index{30, 30}) {
			t.Errorf("installed %v", got)
		}

		// An engine installs only what was announced since its start, and the earlier announcement
		// may have preceded a restart.
		if last := b.offered[len(b.offered)-1]; last.Index != 30 || last.LogTerm != 3 || last.From != 3 {
			t.Errorf("announced last: %+v", last)
		}

		began := time.Now() // the machine is still installing
		b.Close()
		if time.Since(began) != 0 {
			t.Errorf("closed after %v", time.Since(began))
		}
	})
}

// One that arrives completely while another one is being installed waits in the store.
func TestOneInstallAtATime(t *testing.T) {
	bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
		c := w.node(3, nil)
		c.make(20, 5*chunk)
		h := a.make(30, 5*chunk)
		x, err := a.store.Open(group, 30)
		must(t, err)
		defer x.Close()

		release := make(chan error)
		b.install = func(context.Context, wire.Snapshot) error { return <-release }
		mine, theirs := newPipe()
		w.served.Go(func() { b.Serve(context.Background(), 1, theirs) })
		writeGreeting(mine, &greetingRequest{
			stamp:        a.fence.Stamp(),
			announcement: announce(1, 2, 30),
			offers:       []offer{{30, h.ID}},
		})
		if _, err := readFrame(mine); err != nil { // agreed
			t.Fatal(err)
		}

		must(t, c.deliver(2, 20, 1))
		_, err = sendSnapshot(t.Context(), mine, x, sessionConfig{Stamp: a.fence.Stamp})
		must(t, err)
		if got := b.installs(); !slices.Equal(got, []wire.Index{20}) {
			t.Errorf("installs %v at once", got)
		}

		release <- nil
		synctest.Wait()
		must(t, a.deliver(2, 30, 25))
		if got := b.installs(); !slices.Equal(got, []wire.Index{20, 30}) {
			t.Errorf("installed %v", got)
		}
		release <- nil
	})
}

// A complete snapshot is installed although the connection broke before the last response.
func TestLastResponseIsLost(t *testing.T) {
	answered := 0
	for _, cut := range []bool{false, true} {
		bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
			a.make(20, 5*chunk)
			w.serve = func(receiver *pipe) {
				if cut {
					receiver.limit = answered
				}
				b.Serve(context.Background(), 1, receiver)
				answered = receiver.written
			}
			if err := a.deliver(2, 20, 1); (err != nil) != cut {
				t.Errorf("cut %v: %v", cut, err)
			}
			w.served.Wait()
			if got := b.installs(); !slices.Equal(got, []wire.Index{20}) || len(b.failed) != 0 {
				t.Errorf("cut %v: installed %v, reported %v", cut, got, b.failed)
			}
		})
	}
}

// Every bit that changes on the way is found, and what was changed is never installed.
func TestFlippedBitsInFlight(t *testing.T) {
	const size = 30 * chunk
	rng := rand.New(rand.NewPCG(3, 4))
	found, flips := 0, testenv.Rounds(1000)
	for range flips {
		bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
			a.make(20, size)
			w.onOpen = func(sender *pipe) { sender.flip = 1 + rng.IntN(size) }
			if err := a.deliver(2, 20, 1); err == nil {
				b.check(20, size) // the flip hit a field that does not matter
				return
			}
			found++
			w.served.Wait()
			if h, ok := b.store.Newest(group); ok || len(b.installs()) != 0 {
				t.Fatalf("the receiver holds %+v", h)
			}
			w.onOpen = nil
			must(t, a.deliver(2, 20, 1))
			b.check(20, size)
		})
	}
	if found < flips*95/100 {
		t.Errorf("%d of %d flips were found", found, flips)
	}
}

// Senders that violate the protocol are refused or ignored. They leave no files behind and cause
// no events.
func TestHostileSenders(t *testing.T) {
	with := func(change func(*greetingRequest)) []byte {
		c := greetingRequest{
			stamp:        epoch.Stamp{Observed: 5, Applied: 5},
			announcement: announce(1, 2, 20),
			offers:       []offer{{index: 20}},
		}
		change(&c)
		var b bytes.Buffer
		writeGreeting(&b, &c)
		return b.Bytes()
	}
	whole := with(func(*greetingRequest) {})
	later := bytes.Clone(whole)
	later[4], later[5] = 0x96, 2 // more fields, and the first is the version
	for name, c := range map[string]struct {
		sends []byte
		code  wire.Code
		says  string
	}{
		"nothing":          {nil, 0, ""},
		"half a frame":     {whole[:len(whole)-1], 0, ""},
		"noise":            {bytes.Repeat([]byte{1}, 4000), wire.CodeBadRequest, "frame of"},
		"noise in a frame": {append([]byte{0, 0, 1, 0}, bytes.Repeat([]byte{1}, 256)...), wire.CodeBadRequest, "not a frame"},
		"a later version":  {append(later, 1), wire.CodeBadRequest, "version 2"},
		"in another node's name": {
			with(func(c *greetingRequest) { c.announcement.From = 3 }), wire.CodeBadRequest, "for node 3",
		},
		"another message": {
			with(func(c *greetingRequest) { c.announcement.Type = wire.MsgHeartbeat }), wire.CodeBadRequest, "offers",
		},
		"no snapshot":           {with(func(c *greetingRequest) { c.offers = nil }), wire.CodeBadRequest, "0 offers"},
		"too many snapshots":    {with(func(c *greetingRequest) { c.offers = slices.Repeat(c.offers, maxOffers+1) }), wire.CodeBadRequest, "array"},
		"a later snapshot":      {with(func(c *greetingRequest) { c.offers[0].index = 21 }), wire.CodeBadRequest, "was not announced"},
		"an epoch that is over": {with(func(c *greetingRequest) { c.stamp.Applied = 4 }), wire.CodeStaleEpoch, "epoch"},
		"an epoch out of reach": {with(func(c *greetingRequest) { c.stamp.Observed = 1 << 40 }), wire.CodeStaleEpoch, "epoch"},
		"a contradictory epoch": {with(func(c *greetingRequest) { c.stamp.Applied = 6 }), wire.CodeStaleEpoch, "epoch"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, _ *testNetwork, _, b *node) {
				before := b.disk.Paths()
				mine, theirs := newPipe()
				_, _ = mine.Write(c.sends)
				mine.endWriting()
				b.Serve(t.Context(), 1, theirs)
				raw, err := readFrame(mine)
				if c.code == 0 {
					if err == nil {
						t.Errorf("received %x", raw)
					}
				} else if err != nil {
					t.Errorf("received nothing: %v", err)
				} else if p, err := parseReply(raw); err != nil || p.refusal == nil ||
					wire.CodeOf(p.refusal) != c.code || !strings.Contains(p.refusal.Error(), c.says) {
					t.Errorf("received %v, %v", p.refusal, err)
				}

				after := b.disk.Paths()
				if !slices.Equal(before, after) || len(b.installs())+len(b.Transfers())+len(b.failed) != 0 {
					t.Errorf("left %v behind; reported %v", after, b.failed)
				}
			})
		})
	}
}

// Another snapshot than the one agreed on, or one of another term than announced, is not taken.
func TestOtherThanAgreed(t *testing.T) {
	for name, lie := range map[string]func(*greetingRequest){
		"id":    func(c *greetingRequest) { c.offers[0].id[3] ^= 1 },
		"index": func(c *greetingRequest) { c.offers[0].index, c.announcement.Index = 19, 19 },
		"group": func(c *greetingRequest) { c.announcement.Group++ },
		"term":  func(c *greetingRequest) { c.announcement.LogTerm = 2 },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, _ *testNetwork, a, b *node) {
				h := a.make(20, 5*chunk)
				x, err := a.store.Open(group, 20)
				must(t, err)
				defer x.Close()

				mine, theirs := newPipe()
				c := greetingRequest{
					stamp: a.fence.Stamp(), announcement: announce(1, 2, 20), offers: []offer{{20, h.ID}},
				}
				lie(&c)
				writeGreeting(mine, &c)
				served := make(chan struct{})
				go func() {
					defer close(served)
					b.Serve(t.Context(), 1, theirs)
				}()
				_, err = readFrame(mine)
				must(t, err)
				var refused *snapshotstream.RefusedError
				_, err = sendSnapshot(t.Context(), mine, x, sessionConfig{Stamp: a.fence.Stamp})
				if !errors.As(err, &refused) || refused.Reason != snapshotstream.ReasonNotWanted {
					t.Error(err)
				}

				<-served
				if _, _, ok := b.store.Staged(group); ok || len(b.installs()) != 0 {
					t.Error("it was taken")
				}
			})
		})
	}
}

// A receiver that violates the protocol causes ErrPeer, and is not mistaken for a damaged
// local file.
func TestHostileReceivers(t *testing.T) {
	encode := func(p greetingReply) []byte {
		p.stamp = epoch.Stamp{Observed: 5, Applied: 5}
		var b bytes.Buffer
		writeReply(&b, &p)
		return b.Bytes()
	}
	for name, says := range map[string][]byte{
		"noise":                {1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20},
		"another snapshot":     encode(greetingReply{index: 19}),
		"neither yes nor no":   encode(greetingReply{}),
		"yes and no":           encode(greetingReply{index: 20, refusal: &wire.Error{Code: wire.CodeOverloaded}}),
		"noise in the session": append(encode(greetingReply{index: 20}), bytes.Repeat([]byte{1}, 100)...),
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
				a.make(20, 5*chunk)
				w.serve = func(receiver *pipe) {
					_, _ = receiver.Write(says)
					receiver.endWriting()
				}
				if err := a.deliver(2, 20, 1); err == nil || errors.Is(err, snapshotstream.ErrCorrupt) {
					t.Error(err)
				}
				if _, ok := a.store.Newest(group); !ok {
					t.Error("set aside")
				}
			})
		})
	}
}
