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
	// quotas are the files cpu.stat of the cgroups that bound the process's processor time.
	quotas []string
	last   reading
}

// reading has counters that only rise.
type reading struct {
	at        time.Time
	own       time.Duration // processor time of this process
	idle      time.Duration // of all processors of the machine; negative if it is unknown
	throttled int64         // times that a cgroup has stopped the process
}

// NewCPU begins to measure.
func NewCPU() *CPU {
	p := &CPU{root: os.DirFS("/")}
	p.quotas = slices.DeleteFunc(cgroups(p.root, "cpu"), func(dir string) bool {
		quota, _, _ := strings.Cut(read(p.root, dir+"/cpu.max")+read(p.root, dir+"/cpu.cfs_quota_us"), " ")
		return number(quota) <= 0
	})
	p.last = p.read()
	return p
}

// Saturated reports whether, since the last call, the machine had almost no idle CPU, or this
// process has used up those that it may use.
func (p *CPU) Saturated() bool {
	before := p.last
	p.last = p.read()
	return saturated(before, p.last, runtime.GOMAXPROCS(0))
}

// saturated requires half an idle processor, or a quarter of the only one. With less, work waits
// for a processor much of the time.
func saturated(before, now reading, processors int) bool {
	passed := now.at.Sub(before.at)
	minIdle := passed * time.Duration(min(processors, 2)) / 4
	return now.throttled > before.throttled ||
		passed*time.Duration(processors)-(now.own-before.own) < minIdle ||
		now.idle >= 0 && now.idle-before.idle < minIdle
}

func (p *CPU) read() reading {
	r := reading{at: time.Now(), idle: idleTime(p.root)}
	var usage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &usage) == nil {
		r.own = time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	for _, dir := range p.quotas {
		_, rest, _ := strings.Cut(read(p.root, dir+"/cpu.stat"), "nr_throttled ")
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
