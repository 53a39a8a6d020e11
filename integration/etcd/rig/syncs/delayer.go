package syncs

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"flotilla/integration/etcd/rig/alarm"

	"golang.org/x/sys/unix"
)

// maxHeld is how many syncs can be delayed concurrently. Any further sync waits for a free place,
// and so takes longer than the delay.
const maxHeld = 4096

// delayer simulates a slow disk by delaying each fsync and fdatasync of a process. It works in
// three steps, with seccomp_unotify(2):
//  1. A seccomp filter makes the kernel suspend the calling thread, and send a notification to
//     listener.
//  2. receive reads the notification, and queues it in held with the time at which it is due.
//  3. release waits until that time, and tells the kernel to let the real sync go on.
//
// That costs the process only one more wake-up for each sync, while FUSE would add a cost to each
// read and write.
type delayer struct {
	listener *os.File
	raw      syscall.RawConn
	alarm    *alarm.Alarm
	held     chan heldSync // ordered by due time, because all have the same delay
	running  sync.WaitGroup
}

type heldSync struct {
	id  uint64
	due time.Time
}

// notification and response are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	response struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// startDelayer delays the syncs of the calling thread, and of the processes that it starts.
func startDelayer(delay time.Duration) (_ *delayer, err error) {
	d := &delayer{held: make(chan heldSync, maxHeld)}
	d.listener, err = installFilter()
	if err != nil {
		return nil, fmt.Errorf("delay syncs with a seccomp filter: %w", err)
	}
	d.raw, err = d.listener.SyscallConn()
	if err == nil {
		d.alarm, err = alarm.New()
	}
	if err != nil {
		return nil, errors.Join(err, d.listener.Close())
	}
	d.running.Go(func() { d.receive(delay) })
	d.running.Go(d.release)
	return d, nil
}

// installFilter puts a seccomp filter for fsync and fdatasync on the calling thread. It returns the
// file from which the notifications are read.
func installFilter() (*os.File, error) {
	// The program loads the number of the system call. For fsync and fdatasync it jumps to the last
	// instruction, which notifies the listener. Jt is how many instructions a match skips.
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	// A thread without privileges may install a filter only after it has set NO_NEW_PRIVS.
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}

	// WAIT_KILLABLE_RECV keeps a signal from restarting the delay. SPEC_ALLOW keeps some kernels
	// from slowing down a process that has a filter.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER |
		unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
		unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(
		unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)),
	)
	if errno != 0 {
		return nil, errno
	}

	if err := unix.SetNonblock(int(fd), true); err != nil {
		return nil, errors.Join(err, unix.Close(int(fd)))
	}
	return os.NewFile(fd, "seccomp"), nil
}

// receive queues each notified sync in held, until the listener is closed.
func (d *delayer) receive(delay time.Duration) {
	defer close(d.held)
	// The callback never reports that it is done, so Read calls it again whenever fd becomes
	// readable.
	_ = d.raw.Read(func(fd uintptr) (done bool) {
		for pending(fd) {
			var n notification
			// This fails if a signal has interrupted the thread that called sync. That thread then
			// calls sync again.
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n)))
			if errno == 0 {
				d.held <- heldSync{n.id, time.Now().Add(delay)}
			}
		}
		return false
	})
}

// pending reports whether a notification is waiting at fd. Without one, the call that receives it
// would block, even though fd is in non-blocking mode.
func pending(fd uintptr) bool {
	for {
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		// This descriptor reports an interrupting signal as POLLERR. Poll again after that, as
		// after EINTR.
		if _, err := unix.Poll(fds, 0); !errors.Is(err, unix.EINTR) && fds[0].Revents&unix.POLLERR == 0 {
			return fds[0].Revents&unix.POLLIN != 0
		}
	}
}

// release lets each held sync continue when it is due.
func (d *delayer) release() {
	for s := range d.held {
		// Go's timers may be up to a millisecond late. The alarm wakes the runtime on time, so that
		// the sleep below is exact.
		d.alarm.Set(s.due)
		time.Sleep(time.Until(s.due))
		_ = d.raw.Control(func(fd uintptr) {
			r := response{id: s.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			// Any error but EINTR means that the syncing process was killed.
			for errno := unix.EINTR; errno == unix.EINTR; {
				_, _, errno = unix.Syscall(
					unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)),
				)
			}
		})
	}
}

func (d *delayer) stop() error {
	err := d.listener.Close()
	d.running.Wait()
	return errors.Join(err, d.alarm.Close())
}
