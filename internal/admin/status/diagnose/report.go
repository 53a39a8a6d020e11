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

// Report describes what the clients of one keyspace have done lately, so that an operator can find
// the cause of load or slow requests. Each node makes a report about its own clients, and these are
// merged into one.
//
// In the names of fields, US stands for microseconds and MS for milliseconds. All text is
// printable: other characters are escaped.
type Report struct {
	// Clients lists the busiest clients of the last five minutes, the busiest first. Others is the
	// sum of the counts of all remaining clients.
	Clients []Client `json:"clients,omitzero"`
	Others  Counts   `json:"other_clients,omitzero"`
	// Slow lists slow requests of the last hour, the newest first. ThresholdUS is the duration from
	// which a request counts as slow. If the nodes differ in that, it is the lowest value.
	Slow        []SlowRequest `json:"slow_requests,omitzero"`
	ThresholdUS int64         `json:"slow_threshold_us"`
	// Certificates lists the client certificates that are in use and expire within 30 days. Those
	// marked Overdue come first, and otherwise those that expire earliest.
	Certificates []Certificate `json:"certificates,omitzero"`
	// Missing are the nodes that have not answered, because they are down or hung.
	Missing []wire.NodeID `json:"missing_nodes,omitzero"`
}

// Identity tells clients apart. It has no port, so a client that reconnects stays the same client.
type Identity struct {
	// User is the name with which the client has logged in, or else the common name or role in its
	// certificate. It is empty if the client has neither a login nor a certificate.
	User string `json:"user"`
	// Host is the client's IP address.
	Host string `json:"host"`
	// Serial is the serial number of the client's certificate, in hexadecimal. Agent is the
	// client's User-Agent header.
	Serial string `json:"serial,omitzero"`
	Agent  string `json:"agent,omitzero"`
}

// Address returns the host with a port.
func (i Identity) Address(port uint16) string {
	return net.JoinHostPort(i.Host, strconv.Itoa(int(port)))
}

// Client describes the recent requests of one client.
type Client struct {
	Identity
	Counts
	// Seconds is the length of the period that Counts covers, and at least 1. A count divided by
	// Seconds is a rate.
	Seconds int64 `json:"seconds"`
	// Port is the client's port on the connection that causes most of its load.
	Port uint16 `json:"port"`
	// Nodes lists the nodes to which the client has sent requests.
	Nodes []wire.NodeID `json:"nodes"`
	// Reads lists the key ranges that the client has read most, the most expensive first.
	Reads []Read `json:"reads,omitzero"`
}

// Counts holds totals over a set of requests.
type Counts struct {
	// These fields count requests by kind. Gets counts reads of single keys, and Lists reads of
	// ranges. Watches counts the requests on watch streams. Other counts all remaining requests,
	// such as those for leases, locks and logins.
	Gets    int64 `json:"gets"`
	Lists   int64 `json:"lists"`
	Writes  int64 `json:"writes"`
	Watches int64 `json:"watches"`
	Other   int64 `json:"other"`
	// Failed counts the requests of all kinds that have ended with an error.
	Failed int64 `json:"failed"`
	// Keys is the number of keys that reads have returned or counted.
	Keys int64 `json:"keys_read"`
	// SentBytes counts the bytes sent to the client, including watch events. ReceivedBytes counts
	// the bytes received from it.
	SentBytes     int64 `json:"sent_bytes"`
	ReceivedBytes int64 `json:"received_bytes"`
	// TimeUS is the total duration of the requests, except for those whose purpose is to wait.
	// ExecutionUS is the part of it that was spent on executing reads and checking logins.
	TimeUS      int64 `json:"time_us"`
	ExecutionUS int64 `json:"execution_us"`
	// Connects is the number of new connections.
	Connects int64 `json:"connects"`
}

// Requests returns the number of requests of all kinds.
func (c *Counts) Requests() int64 { return c.Gets + c.Lists + c.Writes + c.Watches + c.Other }

// Cost estimates the CPU time of some requests in microseconds, from their number and the bytes
// that they have sent and received. Clients and keyspaces are ranked by it. The duration of the
// requests would be a poor measure: many cheap writes that wait for the disk add up to more time
// than one list that keeps a core busy.
func Cost(requests, bytes int64) int64 { return 25*requests + bytes/256 }

// load refines Cost with what is known of a client.
func (c *Counts) load() int64 {
	// A list takes 75 µs more, and a new connection 500 µs. Reads add their measured time, but at
	// least 1 µs for each key.
	return Cost(c.Requests(), c.SentBytes+c.ReceivedBytes) + 75*c.Lists + 500*c.Connects + max(c.Keys, c.ExecutionUS)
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
	// Range describes the keys, in the same form as SlowRequest.Range.
	Range string `json:"range,omitzero"`
	// Times is how often the range was read, and Keys how many keys those reads returned or
	// counted.
	Times int64 `json:"times"`
	Keys  int64 `json:"keys_read"`
	// Port is the client's port on the connection that reads the range most. It tells apart
	// processes that share a host and a certificate.
	Port uint16 `json:"port"`
}

// SlowRequest is a request that has taken longer than Report.ThresholdUS, or has timed out.
type SlowRequest struct {
	// UnixMS is the time at which the request ended.
	UnixMS int64       `json:"unix_ms"`
	Node   wire.NodeID `json:"node,string"`
	Identity
	Port uint16 `json:"port"`
	// Method is the name of the call in etcd's API, such as Range or Txn.
	Method string `json:"method"`
	// Range is `"KEY"`, `prefix "KEY"`, `"KEY" to "END"`, `from "KEY"` or `all keys`. It is empty
	// if the request has no key, or if the report was requested without keys.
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
	// Keyspace is the keyspace that the client uses. It is empty if the certificate is valid for
	// the whole cluster, and the client has not chosen a keyspace.
	Keyspace string `json:"keyspace"`
	// Name is the common name or the role. Host is the address of one client that uses it.
	Name       string `json:"name"`
	Serial     string `json:"serial"`
	Host       string `json:"host"`
	EndsUnixMS int64  `json:"ends_unix_ms"`
	// Connections counts the open connections that use the certificate. It is 0 if the client has
	// disconnected a short while ago.
	Connections int64 `json:"connections"`
	// Overdue says that the certificate is in the last quarter of its lifetime. Only then does the
	// cluster's status report it as a problem, and an alert fire.
	Overdue bool `json:"overdue"`
}

// rangeText returns the text for SlowRequest.Range. key and end are as in etcd's requests: an empty
// end means a single key, and an end of "\x00" means all keys from key on.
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
