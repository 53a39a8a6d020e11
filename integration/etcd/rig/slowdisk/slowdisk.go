// Package slowdisk gives benchmarks a real file system on a simulated cloud volume. It needs Linux,
// root, FUSE, loop devices and mkfs.ext4.
//
// A delay that is added to each sync would hide what a file system costs. For example, a sync that
// reaches a new block also waits for the file system's journal, and so takes three writes of the
// device in series. Here only the device is simulated:
//
//	the program's files
//	ext4
//	a loop device, with direct I/O
//	one FUSE file, which a child process keeps in memory (device.go)
//
// The disk of chaos runs (integration/chaos/disk) replaces the file system instead, because it has
// to know which writes a power cut may lose.
//
// A program that uses this package calls [Main] first. It should have a mount namespace of its own
// (network.Isolate), so that nothing stays mounted if it is killed.
package slowdisk

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Disks are some mounted file systems, each on a device of its own.
type Disks struct {
	// Dirs has the root of each.
	Dirs []string

	home    string
	devices []*exec.Cmd
	mounts  []string // in the order in which they were made
}

// Mount makes n disks below parent, whose devices take writeTime for each write.
func Mount(parent string, n int, writeTime time.Duration) (*Disks, error) {
	home, err := os.MkdirTemp(parent, "slowdisk-")
	if err != nil {
		return nil, err
	}
	d := &Disks{home: home}
	for i := range n {
		if err := d.add(filepath.Join(home, strconv.Itoa(i+1)), writeTime); err != nil {
			return nil, errors.Join(fmt.Errorf("make a slow disk: %w", err), d.Close())
		}
	}
	return d, nil
}

func (d *Disks) add(dir string, writeTime time.Duration) error {
	image := dir + ".img"
	if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(image, nil, 0o600)); err != nil {
		return err
	}
	if err := d.startDevice(image, writeTime); err != nil {
		return err
	}
	loop, err := attachLoop(image)
	if err != nil {
		return err
	}
	defer loop.Close() // The mount then holds the last reference.

	// Without the lazy options, the kernel would write the inode tables during a measurement.
	mkfs := exec.Command("mkfs.ext4", "-q", "-b", "4096", "-N", "65536", "-J", "size=64",
		"-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", loop.Name())
	if out, err := mkfs.CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.ext4: %w: %s", err, out)
	}
	if err := d.mount(loop.Name(), dir, "ext4", ""); err != nil {
		return err
	}
	d.Dirs = append(d.Dirs, dir)
	return nil
}

// startDevice mounts a FUSE file over image, and starts the process that serves it. In this process
// the device would wait for the scheduler and the garbage collector of a busy load generator.
func (d *Disks) startDevice(image string, writeTime time.Duration) error {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	connection := os.NewFile(uintptr(fd), "/dev/fuse")
	defer connection.Close()
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0", fd, unix.S_IFREG)
	if err := d.mount("slowdisk", image, "fuse.slowdisk", options); err != nil {
		return err
	}

	// A real device does not wait for the machine's processors, so this one goes first.
	self, err := os.Executable()
	if err != nil {
		return err
	}
	device := exec.Command("nice", "-n", "-10", self)
	device.Env = append(os.Environ(), writeTimeVariable+"="+writeTime.String())
	device.ExtraFiles, device.Stderr = []*os.File{connection}, os.Stderr
	if err := device.Start(); err != nil {
		return err
	}
	d.devices = append(d.devices, device)
	return nil
}

func (d *Disks) mount(source, target, kind, options string) error {
	if err := unix.Mount(source, target, kind, 0, options); err != nil {
		return fmt.Errorf("mount %s at %s: %w", kind, target, err)
	}
	d.mounts = append(d.mounts, target)
	return nil
}

// attachLoop returns a loop device over the file image. The kernel detaches it after its last use.
func attachLoop(image string) (*os.File, error) {
	backing, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer backing.Close()
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	// Direct I/O passes each write on at once, and several at a time.
	config := unix.LoopConfig{Fd: uint32(backing.Fd())}
	config.Info.Flags = unix.LO_FLAGS_DIRECT_IO | unix.LO_FLAGS_AUTOCLEAR
	for {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a loop device: %w", err)
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		err = unix.IoctlLoopConfigure(int(loop.Fd()), &config)
		if err == nil {
			return loop, nil
		}
		loop.Close()
		// EBUSY says that another process was quicker to take the free device.
		if !errors.Is(err, unix.EBUSY) {
			return nil, fmt.Errorf("attach %s: %w", loop.Name(), err)
		}
	}
}

// Close discards the disks with their files. The programs that used them must have ended.
func (d *Disks) Close() (err error) {
	for i := len(d.mounts) - 1; i >= 0; i-- {
		// The kernel may still be releasing the loop device, which keeps its image busy.
		if failure := unix.Unmount(d.mounts[i], unix.MNT_DETACH); failure != nil {
			err = errors.Join(err, fmt.Errorf("unmount %s: %w", d.mounts[i], failure))
		}
	}
	for _, device := range d.devices {
		_ = device.Process.Kill()
		_ = device.Wait()
	}
	return errors.Join(err, os.RemoveAll(d.home))
}
