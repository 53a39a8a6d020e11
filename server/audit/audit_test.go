package audit

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
)

var must = testenv.Must

// disk takes the place of a file.
type disk struct {
	mu    sync.Mutex
	fault error
	// lines and lost count by event and keyspace.
	lines, lost map[string]int
}

func newDisk() *disk { return &disk{lines: map[string]int{}, lost: map[string]int{}} }

func (d *disk) store(text []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.fault != nil {
		return d.fault
	}

	for line := range strings.Lines(string(text)) {
		var e struct {
			Event, Of, Keyspace string
			Count               int
		}
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			return err
		}
		d.lines[e.Event+" "+e.Keyspace]++
		d.lost[e.Of+" "+e.Keyspace] += e.Count
	}
	return nil
}

func (d *disk) setFault(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = err
}

func TestAFloodCostsOnlyItsOwnLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, flood := newDisk(), 20_000
		l := start(d.store, d.store, d.store)
		for range flood {
			l.Write(Event{Kind: Refusal, Keyspace: "loud"})
		}

		for _, e := range []Event{
			{Kind: Refusal, Keyspace: "quiet"}, {Kind: Users, Keyspace: "loud"}, {Kind: Admin, Keyspace: "loud"},
		} {
			l.Write(e)
		}

		time.Sleep(2 * time.Second)
		l.Write(Event{Kind: Refusal, Keyspace: "loud"})
		must(t, l.Close())
		kept, lost := d.lines["refusal loud"], d.lost["refusal loud"]
		if kept+lost != flood+1 || kept > 1000 || l.Lost() != uint64(lost) ||
			d.lines["refusal quiet"]+d.lines["users loud"]+d.lines["admin loud"] != 3 {
			t.Errorf("lines %v, lost %v and %d", d.lines, d.lost, l.Lost())
		}
	})
}

func TestRefusedHandshakesTakeLittleSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		l := start(d.store, d.store, d.store)
		refused := &tls.CertificateVerificationError{
			UnverifiedCertificates: []*x509.Certificate{{SerialNumber: big.NewInt(1)}},
			Err:                    errors.New("ended"),
		}
		for range 1000 {
			l.HandshakeFailed("http", &net.TCPAddr{}, refused)
			l.HandshakeFailed("http", &net.TCPAddr{}, io.EOF)
		}
		must(t, l.Close())
		kept, lost := d.lines["refusal "], d.lost["refusal "]
		if kept == 0 || kept > 10 || kept+lost != 1000 {
			t.Errorf("%d lines, and %d lost", kept, lost)
		}
	})
}

func TestABadDiskDelaysNobodyAndWhatIsLostIsCounted(t *testing.T) {
	for _, fault := range []error{errHung, syscall.ENOSPC} {
		synctest.Test(t, func(t *testing.T) {
			d, repaired, events := newDisk(), make(chan struct{}), 3*queueBytes/maxText
			store := d.store
			d.setFault(fault)
			if fault == errHung {
				store = func(text []byte) error {
					<-repaired
					return d.store(text)
				}
			}

			l, began := start(store, store, store), time.Now()
			for range events {
				l.Write(Event{Kind: Admin, Target: strings.Repeat("x", 2*maxText)})
			}

			waited := time.Since(began)
			time.Sleep(2 * hungAfter)
			if waited > 0 || !errors.Is(l.Err(), fault) {
				t.Errorf("%v: waited %v, and the log says %v", fault, waited, l.Err())
			}

			d.setFault(nil)
			close(repaired)
			time.Sleep(3 * retryDelay)
			err := errors.Join(l.Err(), l.Close())
			if err != nil || d.lost["admin "] == 0 || d.lines["admin "]+d.lost["admin "] != events {
				t.Errorf("%v: of %d events, lines %v and lost %v: %v", fault, events, d.lines, d.lost, err)
			}
		})
	}
}

func TestRotationKeepsTheNewestLines(t *testing.T) {
	f := file{path: filepath.Join(t.TempDir(), "a"), maxBytes: 4, maxParts: 3}
	for i := range 7 {
		must(t, f.append(fmt.Appendln(nil, i)))
	}
	f.maxBytes = 100
	must(t, errors.Join(os.WriteFile(f.path, []byte("6\ntor"), 0o600), f.append([]byte("7\n"))))
	for n, want := range []string{"6\ntor\n7\n", "4\n5\n", "2\n3\n", ""} {
		if got, _ := os.ReadFile(f.part(n)); string(got) != want {
			t.Errorf("part %d has %q, want %q", n, got, want)
		}
	}
}

func TestFailingDiskDoesNotStopAStart(t *testing.T) {
	for _, fault := range []error{errHung, syscall.EIO, syscall.ENOSPC, syscall.EROFS} {
		synctest.Test(t, func(t *testing.T) {
			repaired, repair := context.WithCancel(t.Context())
			defer repair()
			var stored atomic.Int64
			store := func(lines []byte) error {
				if fault == errHung {
					<-repaired.Done()
				} else if repaired.Err() == nil {
					return fault
				}
				stored.Add(int64(len(lines)))
				return nil
			}
			l, err := open(func() error { return store(nil) }, [3]func([]byte) error{store, store, store})
			if err != nil || !errors.Is(l.Err(), fault) {
				t.Fatalf("%v: Open says %v, and the log %v", fault, err, l.Err())
			}

			l.Write(Event{Kind: Admin})
			_ = syncutil.Sleep(t.Context(), time.Minute)
			repair()
			_ = syncutil.Sleep(t.Context(), 2*retryDelay)
			if err := l.Close(); err != nil || stored.Load() == 0 {
				t.Errorf("after %v, %d bytes are stored: %v", fault, stored.Load(), err)
			}
		})
	}
}
