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

// maxHeld syncs wait side by side. Any more wait longer.
const maxHeld = 4096

// delayer is notified of each sync by the kernel, and lets it go on after a delay
// (seccomp_unotify(2)). The caller sleeps meanwhile, as it would for a slow disk, and then makes
// the real sync. It pays for one more wake-up. With FUSE it would pay for each read and write.
type delayer struct {
	listener *os.File
	raw      syscall.RawConn
	alarm    *alarm.Alarm
	held     chan heldSync // by due, because all have the same delay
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

// startDelayer acts on the calling thread.
func startDelayer(delay time.Duration) (_ *delayer, err error) {
	h := &delayer{held: make(chan heldSync, maxHeld)}
	h.listener, err = installFilter()
	if err != nil {
		return nil, fmt.Errorf("delay syncs with a seccomp filter: %w", err)
	}
	h.raw, err = h.listener.SyscallConn()
	if err == nil {
		h.alarm, err = alarm.New()
	}
	if err != nil {
		return nil, errors.Join(err, h.listener.Close())
	}
	h.running.Go(func() { h.receive(delay) })
	h.running.Go(h.release)
	return h, nil
}

func installFilter() (*os.File, error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}

	// A signal must not restart the delay. And some kernels slow down a process that has a filter,
	// unless it has SPEC_ALLOW.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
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

// receive runs until the listener is closed.
func (h *delayer) receive(delay time.Duration) {
	defer close(h.held)
	_ = h.raw.Read(func(fd uintptr) (done bool) {
		for pending(fd) {
			var n notification
			// This fails if a signal has interrupted the caller, which then calls again.
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n)))
			if errno == 0 {
				h.held <- heldSync{n.id, time.Now().Add(delay)}
			}
		}
		return false
	})
}

// pending reports whether a notification waits. Receiving would block otherwise, whatever the mode
// of fd.
func pending(fd uintptr) bool {
	for {
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		// POLLERR is how this descriptor says that a signal came.
		if _, err := unix.Poll(fds, 0); !errors.Is(err, unix.EINTR) && fds[0].Revents&unix.POLLERR == 0 {
			return fds[0].Revents&unix.POLLIN != 0
		}
	}
}

func (h *delayer) release() {
	for s := range h.held {
		h.alarm.Set(s.due)
		time.Sleep(time.Until(s.due))
		_ = h.raw.Control(func(fd uintptr) {
			r := response{id: s.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			// any other error means that the caller was killed
			for errno := unix.EINTR; errno == unix.EINTR; {
				_, _, errno = unix.Syscall(
					unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)),
				)
			}
		})
	}
}

func (h *delayer) stop() error {
	err := h.listener.Close()
	h.running.Wait()
	return errors.Join(err, h.alarm.Close())
}
