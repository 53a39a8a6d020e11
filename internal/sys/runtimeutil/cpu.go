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

// CPU measures whether the CPUs are saturated. It is for one goroutine at a time.
type CPU struct {
	root fs.FS
	// quotas are the directories of the cgroups that limit the process's processor time.
	quotas []string
	last   reading
}

// reading is one sample of counters that only rise.
type reading struct {
	at        time.Time
	own       time.Duration // processor time of this process
	idle      time.Duration // idle time of all the machine's processors; negative if unknown
	throttled int64         // times that a cgroup has stopped the process
}

// NewCPU begins to measure.
func NewCPU() *CPU {
	c := &CPU{root: os.DirFS("/")}
	c.quotas = slices.DeleteFunc(cgroups(c.root, "cpu"), func(dir string) bool {
		// Keep only the cgroups that have a quota. Only one of the two files exists, depending on
		// the version of cgroups. Without a quota, it begins with "max" or -1.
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

// saturated reports whether the process was throttled between two readings, or it or the machine
// had less than half a processor to spare (a quarter, if there is only one). With less than that,
// work waits for a processor much of the time.
func saturated(before, now reading, processors int) bool {
	passed := now.at.Sub(before.at)
	minIdle := passed * time.Duration(min(processors, 2)) / 4
	throttled := now.throttled > before.throttled
	processBusy := passed*time.Duration(processors)-(now.own-before.own) < minIdle
	machineBusy := now.idle >= 0 && now.idle-before.idle < minIdle
	return throttled || processBusy || machineBusy
}

func (c *CPU) read() reading {
	r := reading{at: time.Now(), idle: idleTime(c.root)}
	var usage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &usage) == nil {
		r.own = time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	for _, dir := range c.quotas {
		_, rest, _ := strings.Cut(read(c.root, dir+"/cpu.stat"), "nr_throttled ")
		count, _, _ := strings.Cut(rest, "\n")
		r.throttled += number(count)
	}
	return r
}

// idleTime adds the columns idle and iowait in the first line of /proc/stat, which counts
// hundredths of a second. Some sandboxes leave all columns at 0.
func idleTime(root fs.FS) time.Duration {
	line, _, _ := strings.Cut(read(root, "proc/stat"), "\n")
	columns := strings.Fields(line)
	if len(columns) < 6 || number(columns[4]) == 0 {
		return -1
	}
	return time.Duration(number(columns[4])+number(columns[5])) * 10 * time.Millisecond
}
