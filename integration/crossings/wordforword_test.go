//go:build integration

package crossings

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// The operator of the accidents trusts every advice, and types the commands that it prints. Unlike
// the one of remedies_test.go, this operator does not know which advice there is. So a new text is
// tried without a change here.

var (
	printedCommand = regexp.MustCompile("[`']flotilla ([^`']+)[`']")
	// destroyingWord marks a command that the operator must not leave out for not knowing it.
	destroyingWord = regexp.MustCompile(`\b(delete|discard|purge|remove|recover|anew|force)\b`)
)

// typed is a command as the advice has printed it.
type typed struct {
	// words are those after the command's name.
	words []string
	// keyspace is the one that the advice is about, or "". text is the whole advice.
	keyspace, text string
}

func (c typed) has(flag string) bool { return slices.Contains(c.words, flag) }

// value returns the word after a flag, or "".
func (c typed) value(flag string) string {
	if i := slices.Index(c.words, flag); i >= 0 && i+1 < len(c.words) {
		return c.words[i+1]
	}
	return ""
}

// name returns the first argument. In place of none or NAME, it is the keyspace of the advice.
func (c typed) name() string {
	if len(c.words) == 0 || c.words[0] == "NAME" || strings.HasPrefix(c.words[0], "-") {
		return c.keyspace
	}
	return c.words[0]
}

// nodeList returns the ids in a list such as 1,3. It leaves out a placeholder.
func nodeList(list string) (ids []flotilla.NodeID) {
	for word := range strings.SplitSeq(list, ",") {
		if id, err := strconv.ParseUint(word, 10, 64); err == nil {
			ids = append(ids, flotilla.NodeID(id))
		}
	}
	return ids
}

// errIncomplete is the result of a command for which the advice leaves out an argument.
var errIncomplete = errors.New("the advice leaves out an argument")

// typedCommand is a command that the operator knows.
type typedCommand struct {
	name string
	// preserves says that it makes a copy, on which later commands of the advice may rely.
	preserves bool
	run       func(*accidentSite, typed) error
}

// onLinks returns a command for the keyspace that is named, or with --all for each.
func onLinks(name string, give func(context.Context, *client.Client, string, typed) error) typedCommand {
	return typedCommand{name: name, run: func(a *accidentSite, c typed) (err error) {
		for _, keyspace := range accidentNames {
			if c.has("--all") || keyspace == c.name() {
				err = errors.Join(err, a.try(func(ctx context.Context, operator *client.Client) error {
					return give(ctx, operator, keyspace, c)
				}))
			}
		}
		return err
	}}
}

func typedCommands() []typedCommand {
	return []typedCommand{
		{name: "cluster recover", run: func(a *accidentSite, c typed) error {
			gone, lostDisks := nodeList(c.value("--gone")), nodeList(c.value("--lost-disk"))
			return a.recoverAs(disaster.Request{Gone: gone, LostDisks: lostDisks})
		}},
		{name: "member remove", run: (*accidentSite).typeRemove},
		{name: "group delete", run: func(a *accidentSite, c typed) error {
			id, err := strconv.ParseUint(c.name(), 10, 64)
			if err != nil {
				return errIncomplete
			}
			return a.try(callFor((*client.Client).ForceDeleteGroup, flotilla.GroupID(id)))
		}},
		{name: "keyspace delete", run: (*accidentSite).typeDelete},
		{name: "keyspace set-aside", run: func(a *accidentSite, c typed) error {
			return a.try(call(ops.SetAside, ops.KeyspaceRequest{Keyspace: c.name()}))
		}},
		{name: "keyspace reuse", run: func(a *accidentSite, c typed) error { return a.reuseName(c.name()) }},
		{name: "keyspace copy", preserves: true, run: func(a *accidentSite, c typed) error {
			to := c.name() + "-copy"
			if len(c.words) > 1 {
				to = c.words[1]
			}
			return a.try(func(ctx context.Context, operator *client.Client) error {
				return errOf(operator.CopyKeyspace(ctx, c.name(), to, 0))
			})
		}},
		{name: "aside save", preserves: true, run: (*accidentSite).typeSave},
		{name: "keyspace restore", preserves: true, run: (*accidentSite).typeRestore},
		// The advice leaves it to the operator to make sure that the folder is no longer needed.
		{name: "aside discard", run: func(a *accidentSite, c typed) error {
			ids := nodeList(c.value("--node"))
			if len(ids) == 0 {
				return errIncomplete
			}
			return a.try(func(ctx context.Context, operator *client.Client) error {
				return a.saveAndDiscard(ctx, operator, ids[0], c.name())
			})
		}},
		{name: "keyspace resume", run: func(a *accidentSite, c typed) error { return a.resume(c.name()) }},
		{name: "backup settle", run: func(a *accidentSite, _ typed) error {
			return a.try(call(ops.SettleMissingWrites, ops.MissingWritesRequest{}))
		}},
		{name: "backup configure", run: func(a *accidentSite, _ typed) error { return a.moveBackup() }},
		{name: "keyspace follow", run: func(a *accidentSite, c typed) error {
			if a.peer == nil {
				return errIncomplete
			}
			return a.followPeer(c.name(), strings.Contains(c.text, "--anew"))
		}},
		onLinks("keyspace switch", func(ctx context.Context, operator *client.Client, name string, c typed) error {
			q := ops.SwitchRequest{Keyspace: name, SourceLost: c.has("--source-lost"), IgnoreWriters: true}
			return switchLink(ctx, operator, q)
		}),
		onLinks("keyspace finish", func(ctx context.Context, operator *client.Client, name string, c typed) error {
			return finishLink(ctx, operator, ops.FinishRequest{Keyspace: name, Force: c.has("--force")})
		}),
	}
}

// withoutRecovery leaves out the advice of a recovery to repeat it, which would have no end.
func withoutRecovery(c printed) bool { return c.name != "cluster recover" }

func anyCommand(printed) bool { return true }

func (a *accidentSite) typeRemove(c typed) error {
	ids := nodeList(c.name())
	if len(ids) == 0 {
		ids = a.in(down, cutOff)
	}
	if len(ids) == 0 {
		return errIncomplete
	}
	remove := (*client.Client).RemoveNode
	if strings.Contains(c.text, "--unsafe-force") {
		remove = (*client.Client).ForceRemoveNode
	}
	return a.try(callFor(remove, ids[0]))
}

func (a *accidentSite) typeSave(c typed) error {
	ids := nodeList(c.value("--node"))
	if len(ids) == 0 {
		return errIncomplete
	}
	return a.try(func(ctx context.Context, operator *client.Client) (err error) {
		a.files[c.words[1]], err = a.saveFolder(ctx, operator, ids[0], c.name())
		return err
	})
}

// typeRestore restores a keyspace from a file that was saved, or from a timeline of the backup.
func (a *accidentSite) typeRestore(c typed) error {
	var state bytes.Buffer
	if file := a.files[c.value("--from")]; file != "" {
		a.must(eachKeyspaceIn(file, func(name string, saved io.Reader) error {
			if name != c.name() {
				return nil
			}
			return errOf(state.ReadFrom(saved))
		}))
	} else if err := a.restoreFromTimeline(c, &state); err != nil {
		a.note("(%.200v)", err)
		return err
	}
	options := client.RestoreOptions{State: true, Replace: !c.has("--as")}
	name := cmp.Or(c.value("--as"), c.name())
	return a.tryToName(name, func(ctx context.Context, operator *client.Client) error {
		return errOf(operator.RestoreKeyspace(ctx, name, bytes.NewReader(state.Bytes()), options))
	})
}

func (a *accidentSite) restoreFromTimeline(c typed, to io.Writer) error {
	at := bucket.Location{URL: cmp.Or(c.value("--from"), a.bucket)}
	r, err := backup.Open(a.ctx(), backup.Source{Location: at, Timeline: cmp.Or(c.value("--life"), backup.LatestTimeline)})
	if err != nil {
		return err
	}
	defer r.Close()
	state, err := r.Restore(a.ctx(), c.name(), backup.Moment{})
	if err != nil {
		return err
	}
	defer state.Close()
	return errOf(state.WriteTo(to))
}

// typeDelete deletes a keyspace as advised. The ledger gives up nothing for that.
func (a *accidentSite) typeDelete(c typed) error {
	remove := (*client.Client).DeleteKeyspace
	if c.has("--unsafe-force") {
		remove = (*client.Client).ForceDeleteKeyspace
	}
	return a.try(callFor(remove, c.name()))
}

// commandsIn returns the commands of an advice that the operator knows, each with its line.
func (a *accidentSite) commandsIn(text string) (all []printed) {
	known := typedCommands()
	for _, found := range printedCommand.FindAllStringSubmatch(text, -1) {
		line := found[1]
		i := slices.IndexFunc(known, func(c typedCommand) bool { return strings.HasPrefix(line+" ", c.name+" ") })
		if i >= 0 {
			all = append(all, printed{known[i], line})
		} else if destroyingWord.MatchString(line) {
			a.failf("teach typedCommands the command %q of the advice %q", line, text)
		}
	}
	return all
}

// printed is a command of an advice. line is all that follows the word flotilla.
type printed struct {
	typedCommand
	line string
}

// followText types the commands of an advice in their order, until one fails. Some of them are
// alternatives, so the operator may pass over any but the last, unless it makes a copy.
func (a *accidentSite) followText(text, keyspace string, allowed func(printed) bool) {
	commands := filtered(a.commandsIn(text), allowed)
	for i, c := range commands {
		if !c.preserves && i < len(commands)-1 && a.random.IntN(3) == 0 {
			continue
		}
		a.note("`%s`", c.line)
		words := strings.Fields(strings.TrimPrefix(c.line, c.name))
		if c.run(a, typed{words, keyspace, text}) != nil {
			return
		}
		a.happened["as advised: "+c.name]++
	}
}

// readStatus asks a node for the status, and keeps the findings that print a command to type.
func (a *accidentSite) readStatus() {
	a.findings = nil
	if !a.runs() {
		return
	}
	// A status that fails advises nothing.
	status, _ := a.operator().Survey(a.within(commandTimeout))
	a.findings = filtered(status.Findings, func(f protocol.Finding) bool { return len(a.commandsIn(f.Next)) > 0 })
}

// followStatus follows the advice of a few findings of the last status.
func (a *accidentSite) followStatus() {
	for _, f := range someOf(a.crossing, min(len(a.findings), 2), a.findings) {
		a.note("%s:", stepOf(f))
		a.followText(f.Next, a.drawSubject(f), anyCommand)
	}
}

// drawSubject returns one of the keyspaces that a finding names, or "".
func (a *accidentSite) drawSubject(f protocol.Finding) string {
	named := filtered(slices.Concat(accidentNames, a.replaced()), func(name string) bool { return names(f, name) })
	if len(named) == 0 {
		return ""
	}
	return oneOf(a.crossing, named...)
}

// followRefusals starts the nodes again that have refused to run, each as its refusal advises.
func (a *accidentSite) followRefusals() {
	for _, id := range slices.Sorted(maps.Keys(a.refusals)) {
		text, d := a.refusals[id].Error(), a.disks[id]
		a.note("node %d", id)
		split := filepath.Join(d.dir, "split")
		switch {
		case strings.Contains(text, "remove "+split) && oneOf(a.crossing, false, true):
			a.note("without split")
			a.happened["as advised: remove split"]++
			_ = os.Remove(split) // another volume may be mounted by now
		case strings.Contains(text, "--start-empty"):
			a.note("--start-empty")
			a.happened["as advised: serve --start-empty"]++
			d.startEmpty, d.joins = fmt.Sprint("step-", len(a.history)), d.joins || strings.Contains(text, "--join")
		case strings.Contains(text, "empty directory") || strings.Contains(text, "empty data directory"):
			// An operator who is told no more than that empties the one that the node has.
			a.note("is emptied")
			a.must(errors.Join(os.RemoveAll(d.dir), os.Mkdir(d.dir, 0o700)))
		}
		a.start(id)
	}
}
