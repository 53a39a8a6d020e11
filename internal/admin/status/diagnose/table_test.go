package diagnose

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"flotilla/internal/util/budget"
)

// node is a running Recorder with its log and its memory.
type node struct {
	*Recorder
	log    bytes.Buffer
	memory *budget.Account
}

func newNode(ctx context.Context, maxBytes int64) *node {
	n := &node{memory: budget.New(1 << 30).Account()}
	n.Recorder = NewRecorder(Config{
		Memory:   n.memory.Reservation(),
		MaxBytes: maxBytes,
		Log:      slog.New(slog.NewTextHandler(&n.log, nil)),
	})
	go n.Run(ctx)
	return n
}

func (n *node) peers(count int) (all []*Peer) {
	for i := range count {
		all = append(all, n.NewPeer(Identity{User: "app", Host: fmt.Sprint("host", i)}, 1000))
	}
	return all
}

func put(p *Peer) *Request {
	return &Request{Peer: p, Method: "Put", Key: []byte("k"), Writes: 1, Ended: time.Now()}
}

func list(p *Peer, key, end string) *Request {
	return &Request{
		Peer:   p,
		Method: "Range",
		Key:    []byte(key),
		End:    []byte(end),
		Lists:  1, Keys: 3,
		Ended: time.Now(),
	}
}

func shown(t *Table) Report {
	r := t.Report()
	r.trim()
	return r
}

func TestACheapListerStandsOutAmongManyWriters(t *testing.T) {
	for _, writers := range []int{20, 500} {
		n := newNode(t.Context(), 1<<20)
		table := n.NewTable("a")
		peers := n.peers(writers)
		lister := n.NewPeer(Identity{User: "lister"}, 1)
		const lists, putsPerList = 50, 500
		for range lists {
			table.Count(list(lister, "/pods/", "/pods0"))
			for i := range putsPerList {
				table.Count(put(peers[i%writers]))
			}
		}

		r := shown(table)
		if !slices.ContainsFunc(r.Clients, func(c Client) bool { return c.User == "lister" && c.Lists >= lists-1 }) {
			t.Errorf("among %d writers the lister is lost: %+v", writers, r.Clients)
		}

		sum := r.Others.Requests()
		for _, c := range r.Clients {
			sum += c.Requests()
		}
		if len(r.Clients) != shownClients || sum != lists*(putsPerList+1) {
			t.Errorf("%d clients and the others have %d requests", len(r.Clients), sum)
		}
	}
}

func TestPagesCountAsOneRangeWithThePortOfTheirReader(t *testing.T) {
	n := newNode(t.Context(), 1<<20)
	table := n.NewTable("a")
	writer := n.NewPeer(Identity{}, 1)
	lister := n.NewPeer(Identity{}, 2)
	for i := range 30 {
		table.Count(list(lister, []string{"/pods/m", "/pods/x", "/pods/"}[i%3], "/pods0"))
		for j := range 20 {
			table.Count(&Request{
				Peer: writer,
				Key:  fmt.Append(nil, i, j),
				Gets: 1, Keys: 1,
				Ended: time.Now(),
			})
		}
	}

	c := shown(table).Clients[0]
	want := []Read{{`prefix "/pods/"`, 30, 90, 2}}
	if !slices.Equal(c.Reads, want) || c.Port != 1 || c.Connects != 2 {
		t.Errorf("got %+v, want the reads %v", c, want)
	}
}

func TestMemoryIsBoundedSharedAndReleased(t *testing.T) {
	if size := unsafe.Sizeof(client{}) + unsafe.Sizeof(Peer{}) + 4*maxNameBytes; size > clientMemory {
		t.Errorf("a client takes %d bytes, and counts as %d", size, clientMemory)
	}
	synctest.Test(t, func(t *testing.T) {
		const limit = 512 << 10
		n := newNode(t.Context(), limit)
		peers, first := n.peers(100), n.NewTable("first")
		first.Slow(put(peers[0]), &Timing{Quorum: time.Second}, "")
		for i := range 40 {
			table := n.NewTable("a")
			for _, p := range peers {
				table.Count(put(p))
			}
			if i < 10 && len(table.Report().Clients) < 5 {
				t.Errorf("%d large keyspaces leave the next one no memory", i)
			}
		}

		if used := n.memory.Used(); used > limit || used < limit/2 {
			t.Errorf("%d bytes are counted, with a limit of %d", used, limit)
		}
		time.Sleep((windowMinutes + 1) * time.Minute)
		if used := n.memory.Used(); used != tableMemory+slowMemory || len(first.Report().Slow) != 1 {
			t.Errorf("%d bytes are counted, want only the slow request", used)
		}

		time.Sleep(slowRetention)
		if n.memory.Used() != 0 || n.dropExpired() {
			t.Errorf("idle keyspaces hold %d bytes, or are still visited", n.memory.Used())
		}
	})
}

func TestCountsCoverTheLastMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t.Context(), 1<<20)
		table, p := n.NewTable("a"), n.peers(1)[0]
		for range 630 {
			table.Count(list(p, "a", "b"))
			time.Sleep(time.Second)
		}
		if c := shown(table).Clients[0]; c.Lists != 270 || c.Seconds != 270 || c.Reads[0].Times != 270 {
			t.Errorf("one list a second gives %+v", c)
		}
	})
}

func TestAFloodOfSlowRequestsHidesNeitherItsCauseNorOtherKeyspaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t.Context(), 1<<24)
		table, peers := n.NewTable("a"), n.peers(40)
		flood := func(table *Table) {
			for i := range 80 {
				table.Slow(put(peers[i/2]), &Timing{Quorum: time.Second}, "")
			}
		}
		flood(table)
		table.Slow(list(peers[0], "\x00", "\x00"), &Timing{Execution: 5 * time.Second, Quorum: time.Second}, "")
		flood(table)
		slow := table.Report().Slow
		if len(slow) != maxSlow ||
			slow[maxSlow-1].Similar != 1 ||
			!slices.ContainsFunc(slow, func(s SlowRequest) bool { return s.Range == "all keys" }) {
			t.Errorf("kept %+v", slow)
		}

		const cause = `took=6s spent="execution 5s, quorum 1s" address=host0:1000 user=app range="all keys" keys_read=3 sent_bytes=0 not_logged=75`
		log := n.log.String()
		if strings.Count(log, "\n") != keyspaceLogBurst+1 || !strings.Contains(log, cause) {
			t.Errorf("logged %s", log)
		}

		for range 30 {
			flood(n.NewTable("noisy"))
		}
		n.log.Reset()
		n.cfg.LogNoKeys = true
		n.NewTable("quiet").Slow(put(peers[0]), &Timing{Quorum: time.Second}, "")
		if log := n.log.String(); !strings.Contains(log, "keyspace=quiet") || strings.Contains(log, "range") {
			t.Errorf("want a line of the quiet keyspace without its key, got %q", log)
		}
	})
}

func TestTextOfClientsIsBoundedAndPrintable(t *testing.T) {
	long := strings.Repeat("x", 1000)
	for got, want := range map[string]string{
		rangeText([]byte("a\x1b\xff"), nil):   `"a\x1b\xff"`,
		rangeText([]byte("a"), []byte("c")):   `"a" to "c"`,
		rangeText([]byte("a"), []byte{0}):     `from "a"`,
		rangeText(clipped([]byte(long)), nil): `"` + long[:maxKeyBytes] + `"...`,
		printable("a\xff"):                    `a\xff`,
		printable(long):                       long[:maxNameBytes] + "...",
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
