package protocol

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"time"

	"flotilla/raft/wire"
)

const (
	// LoadSeconds is the time that KeyspaceUsage.Recent covers.
	LoadSeconds = 10
	// StepSeconds is the time that each of KeyspaceHistory.Steps covers.
	StepSeconds = 2
)

// KeyspaceUsage says how the clients of a keyspace use it. In one node's report it covers that
// node. In a survey, which merges the reports into the cluster's status, it covers all nodes.
type KeyspaceUsage struct {
	// Connections counts the open connections whose certificate or latest call is for the keyspace.
	Connections int64 `json:"connections"`
	// Recent is the load of the last LoadSeconds.
	Recent Load `json:"last_10s"`
	// Refused counts the refusals since each node started.
	Refused Refusals `json:"refused"`
	// Total is the load since this node started. It is for the node's own metrics, and is
	// never sent.
	Total Load `json:"-" record:"-"`
}

// Load sums up what the clients of a keyspace have asked for in some span of time.
type Load struct {
	// Reads counts range requests, and transactions that change nothing. Writes counts every
	// request that goes through the Raft log, including the renewal of leases, and one that has
	// waited for the write rate in vain.
	Reads  int64 `json:"reads"`
	Writes int64 `json:"writes"`
	// ReadUS and WriteUS are the total microseconds that the reads and the writes took.
	ReadUS  int64 `json:"read_us"`
	WriteUS int64 `json:"write_us"`
	// SlowestReadUS and SlowestWriteUS are the microseconds of the slowest read and the
	// slowest write.
	SlowestReadUS  int64 `json:"slowest_read_us"`
	SlowestWriteUS int64 `json:"slowest_write_us"`
	// ReceivedBytes and SentBytes are the sizes of all messages in protobuf encoding, including the
	// events of watches.
	ReceivedBytes int64 `json:"received_bytes"`
	SentBytes     int64 `json:"sent_bytes"`
	// Refusals counts what any limit has refused.
	Refusals int64 `json:"refusals"`
}

// Add adds the load of another node or span of time.
func (l *Load) Add(o Load) {
	*l = Load{
		Reads:          l.Reads + o.Reads,
		Writes:         l.Writes + o.Writes,
		ReadUS:         l.ReadUS + o.ReadUS,
		WriteUS:        l.WriteUS + o.WriteUS,
		SlowestReadUS:  max(l.SlowestReadUS, o.SlowestReadUS),
		SlowestWriteUS: max(l.SlowestWriteUS, o.SlowestWriteUS),
		ReceivedBytes:  l.ReceivedBytes + o.ReceivedBytes,
		SentBytes:      l.SentBytes + o.SentBytes,
		Refusals:       l.Refusals + o.Refusals,
	}
}

// Refusals has a counter for each limit, which counts the times that the limit has refused a
// client. docs/reference/status.md names the flag or setting behind each limit.
type Refusals struct {
	Connections int64 `json:"connections,omitzero"`
	Requests    int64 `json:"requests,omitzero"`
	Streams     int64 `json:"streams,omitzero"`
	Watches     int64 `json:"watches,omitzero"`
	// Bytes counts refusals by the limit on the total size of requests under way and of unread
	// answers. Size counts those by the limit on a single request or answer.
	Bytes  int64 `json:"bytes,omitzero"`
	Size   int64 `json:"size,omitzero"`
	Memory int64 `json:"memory,omitzero"`
	// Space counts refusals because of the quota, or of too little free space on the disks.
	Space int64 `json:"space,omitzero"`
	// Queue counts requests that waited too long for their turn, or found their queue full.
	Queue int64 `json:"queue,omitzero"`
	// Rate counts writes that the keyspace's write rate has held back for too long, or for which it
	// had no room to wait.
	Rate int64 `json:"rate,omitzero" record:",optional"`
}

// ByLimit yields each counter of r under the name that it has in JSON.
func (r *Refusals) ByLimit() iter.Seq2[string, *int64] {
	return func(yield func(string, *int64) bool) {
		// The chain stops as soon as yield returns false.
		_ = yield("connections", &r.Connections) &&
			yield("requests", &r.Requests) &&
			yield("streams", &r.Streams) &&
			yield("watches", &r.Watches) &&
			yield("bytes", &r.Bytes) &&
			yield("size", &r.Size) &&
			yield("memory", &r.Memory) &&
			yield("space", &r.Space) &&
			yield("queue", &r.Queue) &&
			yield("rate", &r.Rate)
	}
}

// Sum returns the refusals of all limits.
func (r Refusals) Sum() int64 {
	return r.Connections + r.Requests + r.Streams + r.Watches + r.Bytes + r.Size + r.Memory + r.Space + r.Queue + r.Rate
}

// Add adds the refusals of another node.
func (r *Refusals) Add(o Refusals) {
	*r = Refusals{
		Connections: r.Connections + o.Connections,
		Requests:    r.Requests + o.Requests,
		Streams:     r.Streams + o.Streams,
		Watches:     r.Watches + o.Watches,
		Bytes:       r.Bytes + o.Bytes,
		Size:        r.Size + o.Size,
		Memory:      r.Memory + o.Memory,
		Space:       r.Space + o.Space,
		Queue:       r.Queue + o.Queue,
		Rate:        r.Rate + o.Rate,
	}
}

// KeyspaceBackup says how far the continuous backup of a keyspace has come.
type KeyspaceBackup struct {
	// Revision is the last revision that is stored in the backup.
	Revision int64 `json:"revision"`
	// BehindSeconds is the age of the oldest change that is not yet in the backup, or 0 if there
	// is none.
	BehindSeconds float64 `json:"behind_seconds"`
	// Shipped is when the last change was uploaded. It is zero if the leader's node has uploaded
	// nothing since it started.
	Shipped time.Time `json:"shipped,omitzero"`
	// Error says why uploading fails, or is empty.
	Error string `json:"error,omitzero"`
	// Whole is when the backup was last verified to have every object that the keyspace's newest
	// state needs, or zero.
	Whole time.Time `json:"whole,omitzero"`
}

// KeyspaceHistory is the recent past of a keyspace, as far as the reachable nodes remember it. They
// keep it in memory only.
type KeyspaceHistory struct {
	// Steps has the load of the last two minutes, oldest first.
	Steps []Load `json:"steps"`
	// Events has the recent events, newest first.
	Events []KeyspaceEvent `json:"events"`
}

// KeyspaceEvent is something that has happened to a keyspace. Code is for programs, and Text
// for people.
type KeyspaceEvent struct {
	// UnixMS is when a node noticed it, in milliseconds since 1970.
	UnixMS int64  `json:"unix_ms"`
	Code   string `json:"code"`
	Text   string `json:"text"`
}

// usageRecord is the wire form of one keyspace's statistics. A status has a list of these records
// besides its list of keyspaces. A keyspace whose statistics are all zero has no record.
//
// The struct tags are for package record, which encodes the type. max names a limit on a number or
// length, cut a length to which a text is shortened, and optional a field that may be missing.
type usageRecord struct {
	// Row is the keyspace's position in the status's list of keyspaces.
	Row    int `max:"groups"`
	Leases int64
	Usage  KeyspaceUsage
	// Backup, History and Link stand for the pointers of those names in KeyspaceStatus. Each has
	// one element, or none for nil.
	Backup  []backupRecord    `max:"one" record:",optional"`
	History []KeyspaceHistory `max:"one" record:",optional"`
	Link    []KeyspaceLink    `max:"one" record:",optional"`
}

// backupRecord is the wire form of a KeyspaceBackup, with times in milliseconds. A time of 0 stands
// for the zero time.
type backupRecord struct {
	Revision, BehindMS, ShippedUnixMS int64
	Error                             string `cut:"text"`
	WholeUnixMS                       int64  `record:",optional"`
}

// usageRecords returns the records of the keyspaces that have one. Those with the most requests
// come first, because appendUsage drops the last records if they do not all fit.
func usageRecords(list []KeyspaceStatus) (records []usageRecord) {
	for i := range list {
		k := &list[i]
		u := usageRecord{Row: i, Leases: k.Leases, Usage: k.Usage}
		// Total is never sent, so it must not make the record count as non-zero.
		u.Usage.Total = Load{}
		if b := k.Backup; b != nil {
			u.Backup = []backupRecord{{
				Revision:      max(b.Revision, 0),
				BehindMS:      int64(math.Round(1000 * max(b.BehindSeconds, 0))),
				ShippedUnixMS: max(b.Shipped.UnixMilli(), 0),
				Error:         b.Error,
				WholeUnixMS:   max(b.Whole.UnixMilli(), 0),
			}}
		}
		if k.History != nil {
			u.History = []KeyspaceHistory{*k.History}
		}

		if k.Link != nil {
			u.Link = []KeyspaceLink{*k.Link}
		}
		if u.Leases != 0 || u.Usage != (KeyspaceUsage{}) || k.Backup != nil || k.History != nil || k.Link != nil {
			records = append(records, u)
		}
	}

	requests := func(l Load) int64 { return l.Reads + l.Writes + l.Refusals }
	slices.SortStableFunc(records, func(a, b usageRecord) int {
		return cmp.Compare(requests(b.Usage.Recent), requests(a.Usage.Recent))
	})
	return records
}

// appendUsage appends an array of records to dst. It takes as many from the front of the list as
// fit without dst growing beyond end bytes.
func appendUsage(dst []byte, records []usageRecord, end int) []byte {
	// The header of a msgpack array takes at most this many bytes.
	const arrayHead = 5
	var body []byte
	count := 0
	for ; count < len(records); count++ {
		longer := codec.Append(body, &records[count])
		if len(dst)+arrayHead+len(longer) > end {
			break
		}
		body = longer
	}
	return append(wire.AppendArray(dst, count), body...)
}

// readUsage reads the array that appendUsage has written, and stores each record in its keyspace
// in list.
func readUsage(r *wire.Reader, list []KeyspaceStatus) {
	for range r.ArrayLen(len(list)) {
		var u usageRecord
		codec.Read(r, &u)
		if r.Err() != nil || u.Row >= len(list) {
			r.Fail("usage", wire.ErrInvalid)
			return
		}

		k := &list[u.Row]
		k.Leases, k.Usage = u.Leases, u.Usage
		// Backup, Link and History have at most one element each.
		for _, b := range u.Backup {
			k.Backup = b.decode()
		}
		for _, l := range u.Link {
			k.Link = &l
		}
		for _, h := range u.History {
			k.History = &KeyspaceHistory{Steps: orEmpty(h.Steps), Events: orEmpty(h.Events)}
		}
	}
}

// endOfYear9999MS is the latest time that JSON can encode, in Unix milliseconds.
const endOfYear9999MS = 253_402_300_799_000

// decode returns the KeyspaceBackup that b stands for.
func (b backupRecord) decode() *KeyspaceBackup {
	return &KeyspaceBackup{
		Revision:      b.Revision,
		BehindSeconds: float64(min(b.BehindMS, endOfYear9999MS)) / 1000,
		Shipped:       timeOfUnixMS(b.ShippedUnixMS),
		Error:         b.Error,
		Whole:         timeOfUnixMS(b.WholeUnixMS),
	}
}

// timeOfUnixMS decodes a time of a backupRecord, in which 0 stands for the zero time.
func timeOfUnixMS(ms int64) time.Time {
	if ms <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(min(ms, endOfYear9999MS)).UTC()
}
