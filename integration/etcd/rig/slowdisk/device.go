package slowdisk

import (
	"log"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The limits are those of a gp3 volume of AWS, as it is sold by default.
const (
	writesPerSecond = 3000
	bytesPerSecond  = 125_000_000
	// maxWriteBytes is the most that counts as one write.
	maxWriteBytes = 256 << 10
	// burst is the time for which an idle device saves up its limits.
	burst = 100 * time.Millisecond
)

const (
	// capacity is the size of a device. A block takes memory from its first write until Close.
	capacity = 4 << 30
	// writeTimeVariable is the environment variable that makes a process a device.
	writeTimeVariable = "FLOTILLA_SLOWDISK"
	// maxUnderWay is how many requests the kernel may send at a time.
	maxUnderWay = 128
)

// Main serves a device and exits, if Mount has started this process for that. Otherwise it returns.
func Main() {
	setting := os.Getenv(writeTimeVariable)
	if setting == "" {
		return
	}
	if err := serve(setting); err != nil {
		log.Fatal("slow disk: ", err)
	}
	os.Exit(0)
}

func serve(setting string) (err error) {
	d := &device{RawFileSystem: fuse.NewDefaultRawFileSystem()}
	if d.writeTime, err = time.ParseDuration(setting); err != nil {
		return err
	}
	const flags = unix.MAP_PRIVATE | unix.MAP_ANONYMOUS | unix.MAP_NORESERVE
	if d.blocks, err = unix.Mmap(-1, 0, capacity, unix.PROT_READ|unix.PROT_WRITE, flags); err != nil {
		return err
	}
	_ = unix.Madvise(d.blocks, unix.MADV_HUGEPAGE) // fewer page faults, where the kernel allows it

	// Each write under way sleeps in a system call, and a new request must not wait until the
	// runtime takes a processor away from one of them.
	runtime.GOMAXPROCS(16)
	server, err := fuse.NewServer(d, "/dev/fd/3", &fuse.MountOptions{
		MaxWrite: maxWriteBytes, MaxBackground: maxUnderWay, CongestionThreshold: maxUnderWay,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO, DisableXAttrs: true, DisableSplice: true,
	})
	if err == nil {
		server.Serve()
	}
	return err
}

// device is a FUSE file system whose root is a file. It serves writes concurrently, and reads at
// once. Like a cloud's volume it has no volatile cache: it refuses fsync as not implemented, after
// which the kernel no longer asks.
type device struct {
	fuse.RawFileSystem
	blocks    []byte
	writeTime time.Duration
	limits    limits
}

func (d *device) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = fuse.Attr{Ino: fuse.FUSE_ROOT_ID, Size: capacity, Mode: unix.S_IFREG | 0o600, Nlink: 1}
	out.SetTimeout(24 * time.Hour)
	return fuse.OK
}

func (d *device) Open(<-chan struct{}, *fuse.OpenIn, *fuse.OpenOut) fuse.Status { return fuse.OK }

func (d *device) Read(_ <-chan struct{}, in *fuse.ReadIn, _ []byte) (fuse.ReadResult, fuse.Status) {
	from, to := min(in.Offset, capacity), min(in.Offset+uint64(in.Size), capacity)
	return fuse.ReadResultData(d.blocks[from:to]), fuse.OK
}

func (d *device) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	due := d.limits.admit(time.Now(), len(data)).Add(d.writeTime)
	n := copy(d.blocks[in.Offset:], data)
	// Go's timers may be up to a millisecond late, which is as long as a fast device's write.
	for left := time.Until(due); left > 0; left = time.Until(due) {
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(left))), nil)
	}
	return uint32(n), fuse.OK
}

// limits has the two token buckets of a device. Each is kept as the time at which it has paid for
// all writes so far.
type limits struct {
	mu            sync.Mutex
	writes, bytes time.Time
}

// admit returns when a write of that size may begin, if it arrives at now.
func (l *limits) admit(now time.Time, size int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	full := now.Add(-burst)
	l.writes = later(l.writes, full).Add(time.Second / writesPerSecond)
	l.bytes = later(l.bytes, full).Add(time.Duration(size) * time.Second / bytesPerSecond)
	return later(now, later(l.writes, l.bytes))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
