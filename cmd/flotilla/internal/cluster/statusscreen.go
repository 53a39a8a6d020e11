package cluster

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/util/phrase"
)

// The short form of the status fits a terminal of 80 by 24, with one line left for the prompt.
// Widths are counted in bytes, since a text never takes more columns than it has bytes.
const (
	screenWidth, screenLines = 80, 23
	// nodeLines is how many lines are reserved for the table of nodes. The first cause (see screen)
	// is always shown in full, and may take these lines for that.
	nodeLines = 5
	// causeIndent is the width of the column that shows a cause's level, such as "warning".
	causeIndent = len("warning  ")
	// continued ends a line that the terminal breaks by itself, in the middle of a long command.
	// Such a line counts like any other, but screen prints no line feed after it. No text has this
	// character, because wrap escapes it.
	continued = "\x00"
)

// screen returns the short form of the cluster's status. From top to bottom it has:
//   - the verdict on the cluster's health;
//   - the causes. A cause is the common root of one or more findings, such as a node that is down;
//   - a table of as many nodes as fit;
//   - a footer with totals.
//
// The verdict and the footer get the lines that they need. The causes and then the nodes share
// the rest. If a line is still free, it describes the network.
func screen(sh *shell.Shell, st *client.Status) string {
	o := causes.Of(st)
	head := wrap(verdictLine(st, o), "", "", 2)
	foot := footer(st)
	// One line is the blank one above the footer.
	free := screenLines - len(head) - len(foot) - 1
	middle := causeLines(o.Causes, free-nodeLines)
	middle = append(middle, shortNodeTable(sh, st.Nodes, free-len(middle))...)
	if len(middle) < free && len(st.Paths) > 0 {
		foot = slices.Insert(foot, 0, clip(networkLine(st.Paths), screenWidth))
	}
	text := strings.Join(slices.Concat(head, middle, []string{""}, foot), "\n")
	return strings.ReplaceAll(text, continued+"\n", "")
}

// verdictLine returns the first line: the verdict, and how many nodes and keyspaces work. If no
// keyspace is in use, it counts the groups that have a leader instead.
func verdictLine(st *client.Status, o causes.Overview) string {
	n, keyspaces := st.Summary, o.KeyspacesInUse
	available := fmt.Sprintf("%s of %s keyspaces available",
		phrase.Number(o.KeyspacesAvailable), phrase.Number(keyspaces))
	if keyspaces == 0 {
		available = fmt.Sprintf("%s of %s groups led", phrase.Number(n.GroupsLed), phrase.Number(n.Groups))
	}
	// The verdict is about nodes and replicas, so a full or suspended keyspace leaves it healthy.
	if st.Verdict == protocol.Healthy && o.KeyspacesAvailable < keyspaces && len(o.Causes) > 0 {
		available += "; see the warnings"
	}
	return fmt.Sprintf("%s: %d of %d nodes up, %s", st.Verdict, n.NodesUp, n.Nodes, available)
}

// causeLines returns an empty line and the causes, in up to limit lines. The first cause is always
// shown in full, with its next step. Later causes are shown in full while they fit, then without
// their next steps, and the rest are only counted.
func causeLines(all []causes.Cause, limit int) []string {
	if len(all) == 0 {
		return nil
	}
	lines := append([]string{""}, fullCause(all[0])...)
	full := true
	for i := 1; i < len(all); i++ {
		// Show this cause in full only if one line remains for each of the later causes.
		later := len(all) - i - 1
		next := fullCause(all[i])
		full = full && len(lines)+len(next)+later <= limit
		if !full {
			// A text often ends with the names, so give it a second line if one is to spare.
			room := min(2, max(1, limit-len(lines)-later))
			next = wrap(all[i].Text, levelColumn(all[i].Level), levelColumn(""), room)
		}
		// This cause would leave no line for those after it. Use the last line to count them all.
		if later > 0 && len(lines)+len(next) >= limit {
			return append(lines, fmt.Sprintf("%sand %d more", levelColumn(""), later+1))
		}
		lines = append(lines, next...)
	}
	return lines
}

// levelColumn pads or cuts level to causeIndent bytes, of which the last is a space.
func levelColumn(level string) string {
	return fmt.Sprintf("%-*.*s", causeIndent, causeIndent-1, level)
}

// fullCause formats a cause in up to 15 lines: 3 for its text, 2 for the detail, and 1 for a
// pointer to the runbook. The next step that the operator should take gets all others, since its
// commands and names are not broken, and so may leave much of a line empty.
func fullCause(c causes.Cause) []string {
	const linesAboveRunbook = 14
	indent := levelColumn("")
	text := c.Text
	if !strings.HasSuffix(text, ".") {
		text += "."
	}
	lines := slices.Concat(wrap(text, levelColumn(c.Level), indent, 3), wrap(c.Detail, indent, indent, 2))
	lines = append(lines, wrap(c.Next, indent+"next: ", indent+"      ", linesAboveRunbook-len(lines))...)
	if c.Runbook != "" {
		lines = append(lines, indent+"help: flotilla explain "+c.Code)
	}
	return lines
}

// wordOrCommand matches a word. A command in backquotes counts as one word, so that it can be
// copied in one piece.
var wordOrCommand = regexp.MustCompile("(?:`[^`]+`|\\S)+")

// wrap breaks text into at most limit lines. The first line begins with firstPrefix, and the others
// with indent. If the text does not fit, the last line ends in three dots.
func wrap(text, firstPrefix, indent string, limit int) (lines []string) {
	// The last allowed line is never broken, and is clipped at the end.
	mayBreak := func() bool { return len(lines)+1 < limit }
	line := firstPrefix
	empty := true // The line has only its prefix so far.
	for _, word := range wordOrCommand.FindAllString(escape.Line(text), -1) {
		fits := len(line)+len(" ")+len(word) <= screenWidth
		isLongCommand := strings.HasPrefix(word, "`") && len(indent)+len(word) > screenWidth
		switch rows := continuedLines(word); {
		case isLongCommand && len(lines)+1+len(rows) <= limit:
			// A line feed would cut the command in two, so begin it at the margin.
			lines = slices.Concat(lines, []string{line}, rows[:len(rows)-1])
			line = rows[len(rows)-1]
		case empty:
			line += word
		case fits || !mayBreak():
			line += " " + word
		default:
			lines = append(lines, line)
			line = indent + word
		}
		empty = false

		// Break a word that is longer than a line.
		for len(line) > screenWidth && mayBreak() {
			head := cutAt(line, screenWidth)
			lines = append(lines, head)
			line = indent + line[len(head):]
		}
	}

	if empty {
		return lines
	}
	return append(lines, clip(line, screenWidth))
}

// continuedLines returns the lines that text takes on the screen if it has no line feed.
func continuedLines(text string) (lines []string) {
	for len(text) > screenWidth {
		head := cutAt(text, screenWidth)
		lines, text = append(lines, head+continued), text[len(head):]
	}
	return append(lines, text)
}

// clip cuts s to at most width bytes. If it has to cut, the result ends in three dots.
func clip(s string, width int) string {
	if len(s) <= width {
		return s
	}
	return cutAt(s, width-len("...")) + "..."
}

// cutAt returns the first n bytes of s, without a character that the cut would split.
func cutAt(s string, n int) string { return strings.ToValidUTF8(s[:n], "") }

// shortNodeTable returns an empty line and the members, in up to limit lines. If not all fit, those
// that are not up come first.
func shortNodeTable(sh *shell.Shell, nodes []client.NodeStatus, limit int) []string {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n client.NodeStatus) bool {
		return n.State == "removed"
	})
	// The blank line and the headings take two lines, and the note "and N more" takes a third.
	rows := limit - 2
	more := ""
	if len(nodes) > rows {
		rows--
		if rows < 1 {
			return nil
		}
		more = fmt.Sprintf("and %d more: flotilla member list", len(nodes)-rows)
		nodes = upNodesLast(nodes)[:rows]
	}
	if !sh.Terminal {
		return slices.Concat([]string{""}, pipedNodeTable(nodes), wrap(more, "", "", 1))
	}

	t := fullNodeLayout(nodes).table(nodes)
	t.Minor("version", "disk free", "disk used", "leads", "zone", "address")
	lines, note := sh.FitTable(t)
	// If no line is left for the note, the footer still points to the full status.
	if note != "" && more == "" && len(nodes) < rows {
		more = note
	}
	return slices.Concat([]string{""}, lines, wrap(more, "", "", 1))
}

// upNodesLast returns first the nodes that are not up, and then the others.
func upNodesLast(nodes []client.NodeStatus) []client.NodeStatus {
	var notUp, up []client.NodeStatus
	for _, n := range nodes {
		if n.State == "up" {
			up = append(up, n)
		} else {
			notUp = append(notUp, n)
		}
	}
	return append(notUp, up...)
}

// nodeLayout says how wide the table of nodes may be.
type nodeLayout struct {
	// dropped is the number of columns that are left out on the right.
	dropped int
	// addressWidth is the length to which addresses are cut.
	addressWidth int
	// zoned says that the table has the column "zone".
	zoned bool
}

// fullNodeLayout returns the layout with all columns and whole addresses.
func fullNodeLayout(nodes []client.NodeStatus) nodeLayout {
	return nodeLayout{
		addressWidth: math.MaxInt,
		zoned:        slices.ContainsFunc(nodes, func(n client.NodeStatus) bool { return n.Zone != "" }),
	}
}

// pipedNodeTable returns the table for a pipe, where scripts rely on its first three columns and on
// the screen's width. Until it fits, columns are dropped from the right, and then addresses are
// cut.
func pipedNodeTable(nodes []client.NodeStatus) []string {
	// The columns node, address and state are never dropped.
	const alwaysShown = 3
	tooWide := func(line string) bool { return len(line) > screenWidth }
	layout := fullNodeLayout(nodes)
	layout.addressWidth = screenWidth
	for {
		lines := strings.Split(layout.table(nodes).String(), "\n")
		if layout.addressWidth <= len("...") || !slices.ContainsFunc(lines, tooWide) {
			return lines
		}
		if len(layout.headings()) > alwaysShown {
			layout.dropped++
		} else {
			layout.addressWidth--
		}
	}
}

func (l nodeLayout) headings() []string {
	all := []string{"node", "address", "state"}
	if l.zoned {
		all = append(all, "zone")
	}
	all = append(all, "leads", "disk used", "disk free", "version")
	return all[:len(all)-l.dropped]
}

func (l nodeLayout) table(nodes []client.NodeStatus) *shell.Table {
	t := shell.NewTable(l.headings()...)
	for _, n := range nodes {
		cells := []any{n.ID, clip(escape.Line(n.Address), l.addressWidth), n.State}
		if l.zoned {
			cells = append(cells, shell.OrDash(n.Zone))
		}
		used, free := diskCells(n)
		cells = append(cells, n.Leads, used, free, shell.OrDash(n.Version))
		t.Row(cells[:len(cells)-l.dropped]...)
	}
	return t
}

// footer returns up to four lines: the totals of the keyspaces, the work that is under way, and who
// has answered.
func footer(st *client.Status) (lines []string) {
	if all := st.KeyspaceTotals; all.Count > 0 {
		watches := phrase.Number(all.Watches) + " watches"
		if all.Watches == 1 {
			watches = "1 watch"
		}
		lines = wrap(fmt.Sprintf("keyspaces: %s, %.1f writes/s, %s%s",
			progress.Size(all.SizeBytes), all.WritesPerSecond, watches, backupRemark(st)), "", "", 1)
	}

	moving := 0
	for _, g := range st.Groups {
		if g.Moving {
			moving++
		}
	}
	if moving+len(st.AllTransfers) > 0 {
		lines = append(lines, fmt.Sprintf("under way: %s moving, %s",
			phrase.Count(moving, "group"), phrase.Count(len(st.AllTransfers), "snapshot transfer")))
	}

	return append(lines, wrap(
		fmt.Sprintf("cluster %.63s, as node %d sees it; for everything: flotilla status --full", st.Cluster, st.Node),
		"",
		"",
		2,
	)...)
}

// backupRemark returns the end of the footer's first line, which says whether there is a backup.
// Only a keyspace's leader reports on the backup, so it returns "" if no keyspace has a leader.
func backupRemark(st *client.Status) string {
	// led counts the keyspaces whose leader has reported. configured counts those that have a
	// backup, and unsaved those among them of which nothing has been uploaded (Shipped) yet.
	var led, configured, unsaved int
	for _, k := range st.Keyspaces {
		if serving.HasLeader(k.State) && k.Measured {
			led++
		}
		if k.Backup != nil {
			configured++
			if k.Backup.Shipped.IsZero() {
				unsaved++
			}
		}
	}

	switch {
	case unsaved > 0:
		return fmt.Sprintf(", %s not yet backed up", phrase.Number(unsaved))
	case configured > 0:
		return ", backup configured"
	case led > 0:
		return ", no backup"
	}
	return ""
}
