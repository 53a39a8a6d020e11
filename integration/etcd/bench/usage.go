package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// This file measures the CPU, memory and disk writes of the processes under test, through Linux's
// /proc and /sys. Most values are counters that only rise. So the benchmark reads them before and
// after a round of load, and reading.since computes the round's figures from the differences.

// usage is the sum of the resources that the nodes' processes have used. rssMiB is their resident
// memory, and anonymousMiB is the part of it that is not mapped files.
type usage struct {
	cpuSeconds, rssMiB, anonymousMiB float64
	// writtenMiB is how much the nodes have written to files, minus what they deleted before it
	// reached the disk.
	writtenMiB float64
	// clientCPUSeconds is the CPU time of the benchmark's own process, which competes with the
	// nodes for the cores.
	clientCPUSeconds float64
}

func (c *cluster) usage() (usage, error) { return usageOf(c.Members) }

func usageOf(members []*rig.Member) (u usage, err error) {
	for _, m := range members {
		if !m.Started() {
			continue // A load has stopped it. A node that has crashed is still an error.
		}
		proc, err := procfs.NewProc(m.Pid())
		if err != nil {
			return u, err
		}
		cpu, cpuErr := cpuSeconds(m.Pid())
		status, statusErr := proc.NewStatus()
		io, ioErr := proc.IO()
		if err := errors.Join(cpuErr, statusErr, ioErr); err != nil {
			return u, err
		}
		u.writtenMiB += (float64(io.WriteBytes) - float64(io.CancelledWriteBytes)) / (1 << 20)
		u.cpuSeconds += cpu
		u.rssMiB += float64(status.VmRSS) / (1 << 20)
		u.anonymousMiB += float64(status.RssAnon) / (1 << 20)
	}
	u.clientCPUSeconds, err = cpuSeconds(os.Getpid())
	return u, err
}

// anonymousMiB returns the memory of a process, without the files that it has mapped.
func anonymousMiB(pid int) (float64, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	status, err := proc.NewStatus()
	return float64(status.RssAnon) / (1 << 20), err
}

// awaitCPUIdle waits until the nodes have done their deferred work, which would disturb the next
// measurement on this machine. They count as idle once they use less than idleCores cores during
// one step. It gives up after ten seconds.
func (c *cluster) awaitCPUIdle() error {
	const step, idleCores = 100 * time.Millisecond, 0.15
	before, err := c.usage()
	for i := 0; i < 100 && err == nil; i++ {
		time.Sleep(step)
		var now usage
		now, err = c.usage()
		if now.cpuSeconds-before.cpuSeconds < idleCores*step.Seconds() {
			break
		}
		before = now
	}
	return err
}

// cpuSeconds returns the CPU time of a process, from the clock that clock_getcpuclockid(3) names.
// That clock counts nanoseconds, while /proc has steps of 10 ms.
func cpuSeconds(pid int) (float64, error) {
	var t unix.Timespec
	// The id is the kernel's MAKE_PROCESS_CPUCLOCK(pid, CPUCLOCK_SCHED).
	err := unix.ClockGettime(int32(^pid<<3|2), &t)
	return float64(t.Nano()) / 1e9, err
}

// proportionalMiB returns the members' resident memory as PSS, in which a page that several
// processes share is divided among them. So the executable counts only once.
func proportionalMiB(members []*rig.Member) (sum float64, err error) {
	for _, m := range members {
		proc, err := procfs.NewProc(m.Pid())
		if err != nil {
			return 0, err
		}
		memory, err := proc.ProcSMapsRollup()
		if err != nil {
			return 0, err
		}
		sum += float64(memory.Pss) / (1 << 20)
	}
	return sum, nil
}

// deviceKiB returns how much the block device under dir has written in total. That
// includes other processes, and the file system's journal. ok is false if the file system has no
// such device.
func deviceKiB(dir string) (kib float64, ok bool) {
	// This is the index of a field in the device's file "stat".
	const sectorsWritten = 6
	var stat unix.Stat_t
	if unix.Stat(dir, &stat) != nil {
		return 0, false
	}
	text, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(stat.Dev), unix.Minor(stat.Dev)))
	fields := strings.Fields(string(text))
	if len(fields) <= sectorsWritten {
		return 0, false
	}
	sectors, err := strconv.ParseFloat(fields[sectorsWritten], 64)
	// A sector has 512 bytes, or half a KiB.
	return sectors / 2, err == nil
}

// reading holds the counters of all measured nodes at one moment. Each counter is stored under the
// name of the rate that reading.since derives from it. For example, the CPU seconds are stored
// under coresName, because CPU seconds per second are cores. A counter that cannot be read on this
// machine is missing.
type reading struct {
	at           time.Time
	counters     sample
	anonymousMiB float64
}

func (dep *deployment) readCounters() (reading, error) {
	at := time.Now()
	u, err := usageOf(dep.members())
	counters := sample{
		coresName:       u.cpuSeconds,
		clientCoresName: u.clientCPUSeconds,
		writtenName:     u.writtenMiB * 1024,
	}
	// dep.parent has started the nodes, and counts their syncs.
	if n, err := dep.parent.Count(); err == nil {
		counters[syncsName] = float64(n)
	}
	for _, dir := range dep.site.dataDirs() {
		if kib, ok := deviceKiB(dir); ok {
			counters[deviceName] += kib
		}
	}
	return reading{at: at, counters: counters, anonymousMiB: u.anonymousMiB}, err
}

// since returns the figures of the round between the readings before and r. played is the clients'
// result of that round. Its field Due counts the requests that the load's schedule asked for, and
// All has the latencies of those that were answered.
func (r reading) since(before reading, played workload.Result) sample {
	seconds := r.at.Sub(before.at).Seconds()
	s := sample{
		secondsName:   seconds,
		anonymousName: r.anonymousMiB,
		failedName:    float64(played.Failed),
		saturatedName: 0,
	}
	for name, n := range r.counters {
		s[name] = (n - before.counters[name]) / seconds
	}
	// A round is saturated if the system has not kept up with the load. It also counts as saturated
	// if more than 2 % of the requests that were due have failed.
	if played.Saturated || played.Failed > played.Due/50 {
		s[saturatedName] = 1
	}
	if played.All.Count > 0 {
		s[rateName] = played.Rate()
		s["due per second"] = float64(played.Due) / duration.Seconds()
		// This is the nodes' CPU time per request, in microseconds.
		s[cpuName] = s[coresName] * seconds * 1e6 / float64(played.All.Count)
		s[medianName] = inMs(played.All.P50)
		s[p99Name] = inMs(played.All.P99)
		s["writes' p99 ms"] = inMs(played.Writes.P99)
		s["client's lateness p99 ms"] = inMs(played.Lateness.P99)
	}
	return s
}
