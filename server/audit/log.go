package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/syncutil"
)

// The defaults of Options.
const (
	DefaultFileBytes = 100 << 20
	DefaultFiles     = 5
)

const (
	// accessBytes and writeBytes are rate limits for the access log and the log of writes, in bytes
	// a second. They allow about 200 and 4,000 lines a second. They apply to each source
	// separately. A source is the events with the same kind, keyspace and role.
	accessBytes = 64 << 10
	writeBytes  = 1 << 20
	// handshakeBytes is the rate limit for all refused handshakes together. It is low because
	// anybody can cause such lines, and too many would soon push other lines out of the
	// rotated files.
	handshakeBytes = 1 << 10
	// diskTimeout is how long Open and Close wait for the disk.
	diskTimeout = 2 * time.Second
)

// Options are the options of Open. The zero value selects the defaults.
type Options struct {
	// FileBytes is the size at which a file is rotated. Files is how many files are kept of each of
	// the three logs (admin, access and writes), the current one included.
	FileBytes int64
	Files     int
}

// Log is an audit log. It writes each event as a line to one of three files: admin.jsonl for
// administrators' changes, writes.jsonl for writes to keyspaces, and access.jsonl for the rest.
//
// A request must never wait for the log's disk. So each file has a stream, which is a queue with a
// goroutine that writes it out. Write only adds to that queue. An event is dropped if the queue is
// full or its rate limit is exceeded, and Lost counts those events. Err says whether the disk is
// failing.
//
// The methods are safe for concurrent use. A nil Log discards all events.
type Log struct {
	admin, access, writes *stream
	ctx                   context.Context
	stop                  context.CancelFunc
	stopped               chan struct{}
	// prepareErr points to the error that has kept the directory and its files from being created
	// so far. The pointer itself is never nil. The error is nil once they exist.
	prepareErr atomic.Pointer[error]
}

// Open returns the audit log in dir, and creates dir if necessary. Each node needs a directory of
// its own.
//
// Open fails for a configuration error, such as a directory that may not be written. But a disk
// that is full, broken or hung must not keep a node from starting. In that case Open returns a Log
// that keeps trying, and whose Err says what is wrong.
func Open(dir string, o Options) (*Log, error) {
	if err := fileutil.MakeAbs(&dir); err != nil {
		return nil, fmt.Errorf("open the audit log: %w", err)
	}
	// stores has the function that appends to each file. Only the first file is synced after each
	// write. The other two are busy, and may share their disk with the Raft log.
	var stores [3]func([]byte) error
	for i, name := range []string{"admin.jsonl", "access.jsonl", "writes.jsonl"} {
		f := file{
			path:     filepath.Join(dir, name),
			maxBytes: cmp.Or(o.FileBytes, DefaultFileBytes),
			maxParts: cmp.Or(o.Files, DefaultFiles),
			synced:   i == 0,
		}
		stores[i] = f.append
	}

	return open(func() error {
		err := fileutil.MkdirAll(dir)
		for i := 0; i < len(stores) && err == nil; i++ {
			// Appending nothing creates the file.
			err = stores[i](nil)
		}
		// A read-only file system is a configuration error only if admin.jsonl does not exist. If
		// it does, the file system was writable once, and the kernel has made it read-only because
		// the disk is failing. Wrapping fs.ErrPermission makes isConfigError report true.
		if errors.Is(err, syscall.EROFS) {
			if _, missing := os.Stat(filepath.Join(dir, "admin.jsonl")); missing != nil {
				return fmt.Errorf("%w: %w", fs.ErrPermission, err)
			}
		}
		return err
	}, stores)
}

// open starts a Log that writes through stores. prepare creates the files, and open calls it in the
// background until it succeeds. open waits up to diskTimeout for the first attempt, and fails only
// if that ends in a configuration error.
func open(prepare func() error, stores [3]func([]byte) error) (*Log, error) {
	l := start(stores[0], stores[1], stores[2])
	first := make(chan error, 1)
	// Until the first attempt returns, Err reports that the disk does not answer.
	l.prepareErr.Store(&errHung)
	go func() { // Nobody waits for this goroutine, because the disk may hang permanently.
		for {
			err := prepare()
			l.prepareErr.Store(&err)
			select {
			case first <- err:
			default:
			}
			if err == nil || syncutil.Sleep(l.ctx, retryDelay) != nil {
				return
			}
		}
	}()
	select {
	case err := <-first:
		if isConfigError(err) {
			_ = l.Close() // The log has no lines to lose.
			return nil, fmt.Errorf("open the audit log: %w", err)
		}
	case <-time.After(diskTimeout):
	}
	return l, nil
}

// isConfigError reports whether err is about the path or its permissions, and not about the disk.
func isConfigError(err error) bool {
	configErrors := []error{
		fs.ErrPermission, fs.ErrNotExist, syscall.ENOTDIR, syscall.EISDIR, syscall.ELOOP,
		syscall.ENAMETOOLONG, syscall.EINVAL,
	}
	return slices.ContainsFunc(configErrors, func(configErr error) bool {
		return errors.Is(err, configErr)
	})
}

// start returns a Log whose three streams are running. Each argument appends to one file. The
// stream admin has no rate limit.
func start(admin, access, writes func([]byte) error) *Log {
	l := &Log{
		admin:   newStream(admin, 0),
		access:  newStream(access, accessBytes),
		writes:  newStream(writes, writeBytes),
		stopped: make(chan struct{}),
	}
	l.prepareErr.Store(new(error))
	l.ctx, l.stop = context.WithCancel(context.Background())
	var writers sync.WaitGroup
	for _, s := range l.streams() {
		writers.Go(func() { s.run(l.ctx) })
	}

	go func() {
		writers.Wait()
		close(l.stopped)
	}()
	return l
}

func (l *Log) streams() []*stream { return []*stream{l.admin, l.access, l.writes} }

// Write queues a line for e, stamped with the present time. It does not wait for the disk.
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

// Lost returns the number of events since Open that were not written to the log.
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
		err = *l.prepareErr.Load()
		for _, s := range l.streams() {
			err = cmp.Or(err, s.problem())
		}
	}
	return err
}

// Close writes the queued lines and stops the log. If the disk hangs, it gives up after
// diskTimeout. It may be called more than once.
func (l *Log) Close() error {
	if l == nil {
		return nil
	}
	l.stop()
	select {
	case <-l.stopped:
	case <-time.After(diskTimeout):
		return errors.New("close the audit log: its disk does not answer")
	}
	if err := l.Err(); err != nil {
		return fmt.Errorf("close the audit log: %w", err)
	}
	return nil
}
