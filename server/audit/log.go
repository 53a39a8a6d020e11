package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"flotilla/internal/abspath"
)

// The defaults of Options.
const (
	DefaultFileBytes = 100 << 20
	DefaultFiles     = 5
)

const (
	// accessBytes and writeBytes are what one source may log in a second: some 200 and 4,000 lines.
	accessBytes = 64 << 10
	writeBytes  = 1 << 20
	// handshakeBytes is the same for all refused handshakes together. Anybody can cause them, so they must not soon rotate other
	// lines away.
	handshakeBytes = 1 << 10
	// closePatience is how long Close waits for the disk.
	closePatience = 2 * time.Second
)

// Options of Open. The zero value is usable.
type Options struct {
	// FileBytes is the size at which a file is rotated. Files is how many are kept of each of the three, the current one included.
	FileBytes int64
	Files     int
}

// Log is an audit log. Its methods are safe for concurrent use. A nil Log takes every event and keeps none.
type Log struct {
	admin, access, writes *stream
	stop                  context.CancelFunc
	stopped               chan struct{}
}

// Open returns the log in dir, which it makes if need be. Each node needs a directory of its own.
func Open(dir string, o Options) (*Log, error) {
	if err := errors.Join(abspath.Pin(&dir), os.MkdirAll(dir, 0o700)); err != nil {
		return nil, fmt.Errorf("open the audit log: %w", err)
	}
	var stores [3]func([]byte) error
	for i, name := range []string{"admin.jsonl", "access.jsonl", "writes.jsonl"} {
		f := file{path: filepath.Join(dir, name), limit: cmp.Or(o.FileBytes, DefaultFileBytes), kept: cmp.Or(o.Files, DefaultFiles), synced: i == 0}
		if err := f.append(nil); err != nil {
			return nil, fmt.Errorf("open the audit log: %w", err)
		}
		stores[i] = f.append
	}
	return start(stores[0], stores[1], stores[2]), nil
}

func start(admin, access, writes func([]byte) error) *Log {
	l := &Log{admin: newStream(admin, 0), access: newStream(access, accessBytes), writes: newStream(writes, writeBytes), stopped: make(chan struct{})}
	var life context.Context
	life, l.stop = context.WithCancel(context.Background())
	var writers sync.WaitGroup
	for _, s := range l.streams() {
		writers.Go(func() { s.run(life) })
	}
	go func() {
		writers.Wait()
		close(l.stopped)
	}()
	return l
}

func (l *Log) streams() []*stream { return []*stream{l.admin, l.access, l.writes} }

// Write queues a line with the present time. It does not wait for the disk.
func (l *Log) Write(e Event) {
	switch {
	case l == nil:
	case e.Kind == Admin:
		l.admin.add(e)
	case e.Kind == Write:
		l.writes.add(e)
	default:
		l.access.add(e)
	}
}

// Lost returns the number of events since Open that got no line.
func (l *Log) Lost() (n uint64) {
	if l != nil {
		for _, s := range l.streams() {
			n += s.lostEver.Load()
		}
	}
	return n
}

// Err returns why lines do not reach the disk at present, or nil.
func (l *Log) Err() (err error) {
	if l != nil {
		for _, s := range l.streams() {
			err = cmp.Or(err, s.trouble())
		}
	}
	return err
}

// Close writes what is queued. If the disk hangs, it gives up after two seconds. It is idempotent.
func (l *Log) Close() error {
	if l == nil {
		return nil
	}
	l.stop()
	select {
	case <-l.stopped:
	case <-time.After(closePatience):
		return errors.New("close the audit log: its disk does not answer")
	}
	if err := l.Err(); err != nil {
		return fmt.Errorf("close the audit log: %w", err)
	}
	return nil
}
