package keyspace

import (
	"fmt"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/diagnose"
)

// This file formats three sections of the output of "keyspace show": the busiest clients, the slow
// requests, and the certificates that expire soon. Their data is a diagnose.Report, which combines
// what the nodes have recorded about one keyspace.

// manyConnects is how many new connections a client must have made before the table mentions their
// number. Such a client has used many source ports, and the table shows only a recent one.
const manyConnects = 10

// withDetails formats t, and adds details[i] on an indented line under row i, unless it is empty.
// The details are not a column because they may contain long keys, which would make the table
// too wide.
func withDetails(sh *shell.Shell, t *shell.Table, details []string) string {
	lines := strings.Split(sh.FormatTable(t), "\n")
	for i, text := range details {
		if text != "" {
			// Line 0 has the headings.
			lines[i+1] += "\n  " + escape.Line(text)
		}
	}
	return strings.Join(lines, "\n")
}

// clientSection returns the part of "keyspace show" that lists the busiest clients.
func clientSection(sh *shell.Shell, r *diagnose.Report) string {
	t := shell.NewTable("busiest clients, last 5m",
		"serial", "address", "requests/s", "gets", "lists", "writes", "failed", "sent", "agent")
	t.MinorIfBlank("serial", "agent").Minor("gets", "lists", "writes", "agent", "failed", "sent", "serial")
	var details []string
	for _, c := range r.Clients {
		t.Row(
			userText(c.Identity),
			shortSerial(c.Serial),
			c.Address(c.Port),
			fmt.Sprintf("%.1f", float64(c.Requests())/float64(max(c.Seconds, 1))),
			c.Gets,
			c.Lists,
			c.Writes,
			c.Failed,
			progress.Size(c.SentBytes),
			shell.OrDash(c.Agent),
		)
		topRead := ""
		if len(c.Reads) > 0 {
			// Reads lists key ranges, the most expensive first.
			read := c.Reads[0]
			topRead = fmt.Sprintf("reads most: %s (requests: %d, keys: %d, from port %d)",
				read.Range, read.Times, read.Keys, read.Port)
		}

		if c.Connects >= manyConnects {
			topRead = strings.TrimPrefix(fmt.Sprintf("%s; %d new connections", topRead, c.Connects), "; ")
		}
		details = append(details, topRead)
	}

	if o := r.Others; o.Requests() > 0 {
		t.Row("(all others)", "-", "-", "-", o.Gets, o.Lists, o.Writes, o.Failed, progress.Size(o.SentBytes), "-")
	}
	text := "No client has made a request in the last 5 minutes."
	if t.HasRows() {
		text = withDetails(sh, t, details)
	}
	if len(r.Missing) > 0 {
		text += "\nClients and slow requests are missing for nodes that are down or hung: " +
			shell.FormatList(r.Missing)
	}
	return text
}

// userText returns the name of a client's user, as the tables show it.
func userText(i diagnose.Identity) string {
	if i.User == "" {
		return "(no user)"
	}
	return i.User
}

// shortSerial abbreviates a certificate's serial number, which tells apart certificates with the
// same name. It keeps both ends, because some CAs count up from a random number, so that their
// serials differ only at the end.
func shortSerial(serial string) string {
	if len(serial) <= 12 {
		return shell.OrDash(serial)
	}
	return serial[:6] + ".." + serial[len(serial)-4:]
}

// slowSection returns the part of "keyspace show" that lists the slow requests.
func slowSection(sh *shell.Shell, r *diagnose.Report) string {
	// ThresholdUS is the duration, in microseconds, above which a request counts as slow. It is 0
	// if no node has reported a threshold.
	if len(r.Slow) == 0 && r.ThresholdUS == 0 {
		return ""
	} else if len(r.Slow) == 0 {
		return fmt.Sprintf("No request has taken longer than %v in the last hour.",
			time.Duration(r.ThresholdUS)*time.Microsecond)
	}

	t := shell.NewTable("slow requests, last 1h", "took", "user", "serial", "address", "node", "request")
	t.MinorIfBlank("serial").Minor("node", "serial", "address")
	var details []string
	for _, s := range r.Slow {
		t.Row(
			time.UnixMilli(s.UnixMS).Format(time.DateTime),
			meanTime(s.TookUS, 1),
			userText(s.Identity),
			shortSerial(s.Serial),
			s.Address(s.Port),
			s.Node,
			strings.TrimSpace(s.Method+" "+s.Range),
		)
		text := s.Breakdown()
		if s.Keys > 1 {
			text += fmt.Sprintf("; %d keys, %s", s.Keys, progress.Size(s.SentBytes))
		}
		// Similar counts the other slow requests of this client and method in the same minute.
		if s.Similar > 0 {
			text += fmt.Sprintf("; %d more like it", s.Similar)
		}

		if s.Error != "" {
			text += "; failed: " + s.Error
		}
		details = append(details, text)
	}
	return withDetails(sh, t, details)
}

// expiringSection returns the part of "keyspace show" that lists the clients' certificates that
// expire soon. A certificate is Overdue in the last quarter of its lifetime.
func expiringSection(sh *shell.Shell, r *diagnose.Report) string {
	if len(r.Certificates) == 0 {
		return ""
	}
	t := shell.NewTable("certificates that expire soon", "expires", "used from", "connections", "serial")
	t.Minor("connections", "used from")
	for _, c := range r.Certificates {
		expires := time.UnixMilli(c.EndsUnixMS).Format(time.DateTime)
		if c.Overdue {
			expires += " (renew it now)"
		}
		t.Row(c.Name, expires, c.Host, c.Connections, c.Serial)
	}
	return sh.FormatTable(t)
}
