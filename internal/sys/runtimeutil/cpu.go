package runtimeutil

import (
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// CPU measures whether the CPUs are saturated. It takes a reading of some counters at each call of
// Saturated, and compares it with the previous one. It is not safe for concurrent use.
type CPU struct {
	// root is the file system in which /proc and the cgroups are read.
	root fs.FS
	// quotas lists the directories of the cgroups that limit the process's processor time.
	quotas []string
	last   reading
}

// reading is one sample of counters that only rise.
type reading struct {
	at        time.Time
	own       time.Duration // processor time of this process
	idle      time.Duration // idle time of all the machine's processors; negative if unknown
	throttled int64         // how often a cgroup has paused the process for exceeding its quota
}

// NewCPU returns a CPU, and takes its first reading.
func NewCPU() *CPU {
	c := &CPU{root: os.DirFS("/")}
	c.quotas = slices.DeleteFunc(cgroups(c.root, "cpu"), func(dir string) bool {
		// Drop the cgroups that have no quota. Only one of the two files exists, depending on the
		// version of cgroups, and the other reads as "". Without a quota, the file begins with
		// "max" or -1, for which number returns 0 or less.
		quota, _, _ := strings.Cut(read(c.root, dir+"/cpu.max")+read(c.root, dir+"/cpu.cfs_quota_us"), " ")
		return number(quota) <= 0
	})
	c.last = c.read()
	return c
}

// Saturated reports whether, since the last call, the machine had almost no idle CPU, or this
// process has used up the CPU that it may use.
func (c *CPU) Saturated() bool {
	before := c.last
	c.last = c.read()
	return saturated(before, c.last, runtime.GOMAXPROCS(0))
}

// saturated reports whether one of these held between two readings:
//   - A cgroup has throttled the process.
//   - The process has left less than minIdle unused of the processors that it may use.
//   - The whole machine was idle for less than minIdle.
//
// minIdle is half the time of one processor, or a quarter if there is only one. For example, a
// process with 4 processors is saturated if it has used more than 3.5 seconds in one second. With
// less to spare, work waits for a processor much of the time.
func saturated(before, now reading, processors int) bool {
	passed := now.at.Sub(before.at)
	minIdle := passed * time.Duration(min(processors, 2)) / 4
	throttled := now.throttled > before.throttled
	processBusy := passed*time.Duration(processors)-(now.own-before.own) < minIdle
	machineBusy := now.idle >= 0 && now.idle-before.idle < minIdle
	return throttled || processBusy || machineBusy
}

// OwnCPUTime returns the CPU time that this process has used, in user and system mode.
func OwnCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for wrong arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func (c *CPU) read() reading {
	r := reading{at: time.Now(), idle: idleTime(c.root), own: OwnCPUTime()}
	for _, dir := range c.quotas {
		_, rest, _ := strings.Cut(read(c.root, dir+"/cpu.stat"), "nr_throttled ")
		count, _, _ := strings.Cut(rest, "\n")
		r.throttled += number(count)
	}
	return r
}

// idleTime returns the total idle time of the machine's processors. That is the sum of the columns
// idle and iowait in the first line of /proc/stat, which count hundredths of a second. It returns
// -1 if the time is unknown, as in some sandboxes, which leave all columns at 0.
func idleTime(root fs.FS) time.Duration {
	line, _, _ := strings.Cut(read(root, "proc/stat"), "\n")
	columns := strings.Fields(line)
	if len(columns) < 6 || number(columns[4]) == 0 {
		return -1
	}
	return time.Duration(number(columns[4])+number(columns[5])) * 10 * time.Millisecond
}
