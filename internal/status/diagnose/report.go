package diagnose

import (
	"bytes"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"flotilla/raft/wire"
)

// Report describes the clients of one keyspace. All its text is printable: other characters are
// escaped.
type Report struct {
	// Clients are the busiest of the last five minutes, the busiest first. Others is the sum of the
	// remaining ones.
	Clients []Client `json:"clients,omitzero"`
	Others  Counts   `json:"other_clients,omitzero"`
	// Slow has slow requests of the last hour, the newest first. ThresholdUS is the lowest
	// threshold of any node.
	Slow        []SlowRequest `json:"slow_requests,omitzero"`
	ThresholdUS int64         `json:"slow_threshold_us"`
	// Certificates are in use and expire within 30 days: the overdue ones first, and then the
	// earliest.
	Certificates []Certificate `json:"certificates,omitzero"`
	// Missing are the nodes that have not answered, because they are down, hung or of an older
	// version.
	Missing []wire.NodeID `json:"missing_nodes,omitzero"`
}

// Identity tells clients apart. It has no port, so a client that reconnects stays the same client.
type Identity struct {
	// User is the name of the login, or else the common name or role of the certificate. It is
	// empty without either.
	User string `json:"user"`
	// Host is the client's IP address.
	Host string `json:"host"`
	// Serial is that of the certificate, in hexadecimal. Agent is the client's User-Agent.
	Serial string `json:"serial,omitzero"`
	Agent  string `json:"agent,omitzero"`
}

// Address returns the host with a port.
func (i Identity) Address(port uint16) string {
	return net.JoinHostPort(i.Host, strconv.Itoa(int(port)))
}

// Client is what one client has done lately.
type Client struct {
	Identity
	Counts
	// Seconds is the time that the counts cover, and at least 1. Divide by it for rates.
	Seconds int64 `json:"seconds"`
	// Port is that of the connection that causes most of the load.
	Port uint16 `json:"port"`
	// Nodes are those that the client has used.
	Nodes []wire.NodeID `json:"nodes"`
	// Reads are the ranges that it has read most, the most expensive first.
	Reads []Read `json:"reads,omitzero"`
}

// Counts are sums over requests.
type Counts struct {
	// Gets read single keys, and Lists ranges of keys. Watches counts the requests on watch
	// streams. Other is leases, locks, logins and the rest.
	Gets    int64 `json:"gets"`
	Lists   int64 `json:"lists"`
	Writes  int64 `json:"writes"`
	Watches int64 `json:"watches"`
	Other   int64 `json:"other"`
	// Failed counts those of the above that have ended with an error.
	Failed int64 `json:"failed"`
	// Keys is the number of keys that reads have returned or counted.
	Keys int64 `json:"keys_read"`
	// SentBytes went to the client, including watch events. ReceivedBytes came from it.
	SentBytes     int64 `json:"sent_bytes"`
	ReceivedBytes int64 `json:"received_bytes"`
	// TimeUS is the duration of the requests, without those that block by design. ExecutionUS is
	// the part spent on reads and logins.
	TimeUS      int64 `json:"time_us"`
	ExecutionUS int64 `json:"execution_us"`
	// Connects is the number of new connections.
	Connects int64 `json:"connects"`
}

// Requests returns the number of requests of all kinds.
func (c *Counts) Requests() int64 { return c.Gets + c.Lists + c.Writes + c.Watches + c.Other }

// load estimates the CPU time of the requests in microseconds. Their duration would rank badly:
// cheap writes that wait for a disk together take longer than the list that keeps a core busy.
func (c *Counts) load() int64 {
	// The estimate is 25 µs for a request, 75 µs more for a list, 500 µs for a new connection, and
	// 1 µs for each 256 bytes. Reads add their measured time, but at least 1 µs for each key.
	return 25*c.Requests() + 75*c.Lists + 500*c.Connects + max(c.Keys, c.ExecutionUS) +
		(c.SentBytes+c.ReceivedBytes)/256
}

func (c *Counts) add(d *Counts) {
	c.Gets += d.Gets
	c.Lists += d.Lists
	c.Writes += d.Writes
	c.Watches += d.Watches
	c.Other += d.Other
	c.Failed += d.Failed
	c.Keys += d.Keys
	c.SentBytes += d.SentBytes
	c.ReceivedBytes += d.ReceivedBytes
	c.TimeUS += d.TimeUS
	c.ExecutionUS += d.ExecutionUS
	c.Connects += d.Connects
}

// Read is a range that a client reads often.
type Read struct {
	// Range is as in SlowRequest.
	Range string `json:"range,omitzero"`
	Times int64  `json:"times"`
	Keys  int64  `json:"keys_read"`
	// Port is that of the connection that reads it most. It tells apart processes that share a host
	// and a certificate.
	Port uint16 `json:"port"`
}

// SlowRequest is a request that has exceeded the threshold or timed out.
type SlowRequest struct {
	// UnixMS is when it ended.
	UnixMS int64       `json:"unix_ms"`
	Node   wire.NodeID `json:"node,string"`
	Identity
	Port uint16 `json:"port"`
	// Method is etcd's name, such as Range or Txn.
	Method string `json:"method"`
	// Range is `"KEY"`, `prefix "KEY"`, `"KEY" to "END"`, `from "KEY"` or `all keys`. It is empty
	// if the request has no key, or keys were not asked for.
	Range     string `json:"range,omitzero"`
	Keys      int64  `json:"keys_read"`
	SentBytes int64  `json:"sent_bytes"`
	TookUS    int64  `json:"took_us"`
	// Spent says where the time went, the longest phase first.
	Spent []Span `json:"spent"`
	Error string `json:"error,omitzero"`
	// Similar counts further slow requests of this client and method in the same minute. This one
	// is the slowest of them.
	Similar int64 `json:"similar,omitzero"`
}

// Span is the time that a request has spent in one phase.
type Span struct {
	Phase string `json:"phase"`
	US    int64  `json:"us"`
}

// Breakdown returns Spent as text, such as "execution 1.2s, quorum 31ms".
func (r *SlowRequest) Breakdown() string {
	var parts []string
	for _, s := range r.Spent {
		parts = append(parts, fmt.Sprint(s.Phase, " ", rounded(s.US)))
	}
	return strings.Join(parts, ", ")
}

func rounded(us int64) time.Duration {
	d := time.Duration(us) * time.Microsecond
	if d < time.Millisecond {
		return d
	}
	return d.Round(time.Millisecond)
}

// Certificate is a client certificate that is in use and expires soon.
type Certificate struct {
	// Keyspace is empty for a certificate of the whole cluster that has not chosen one.
	Keyspace string `json:"keyspace"`
	// Name is the common name or the role. Host is the address of one client that uses it.
	Name       string `json:"name"`
	Serial     string `json:"serial"`
	Host       string `json:"host"`
	EndsUnixMS int64  `json:"ends_unix_ms"`
	// Connections counts those that are open. It is 0 for a client that has disconnected a short
	// while ago.
	Connections int64 `json:"connections"`
	// Overdue says that it is in the last quarter of its lifetime. Only then is there a finding and
	// an alert.
	Overdue bool `json:"overdue"`
}

// rangeText describes one of etcd's ranges.
func rangeText(key, end []byte) string {
	switch last := len(end) - 1; {
	case len(key) == 0:
		return ""
	case len(end) == 0:
		return keyText(key)
	case string(end) == "\x00" && string(key) == "\x00":
		return "all keys"
	case string(end) == "\x00":
		return "from " + keyText(key)
	case len(key) == len(end) && bytes.Equal(key[:last], end[:last]) && key[last]+1 == end[last]:
		// In etcd, the range of a prefix ends at the prefix with its last byte raised by one.
		return "prefix " + keyText(key)
	}
	return keyText(key) + " to " + keyText(end)
}

func keyText(key []byte) string {
	if len(key) > maxKeyBytes {
		return strconv.Quote(string(key[:maxKeyBytes])) + "..."
	}
	return strconv.Quote(string(key))
}

// hideKeys removes every key from r.
func (r *Report) hideKeys() {
	for _, c := range r.Clients {
		for i := range c.Reads {
			c.Reads[i].Range = ""
		}
	}
	for i := range r.Slow {
		r.Slow[i].Range = ""
	}
}
