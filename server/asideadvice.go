package server

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/util/phrase"
)

// This file words the next step of the finding data_set_aside. That step is about one folder: save
// it, look at the copy, and then discard it. No status proves that the cluster has every write of
// a folder, so the discard always depends on the save, and never on the status.

// next returns the step for the folder that has the worst of groups.
func (r asideReport) next(folders []ops.Aside, groups []keptGroup, blocksRebuild bool) phrase.Step {
	worst := keptGroup{folder: folders[0].Path}
	if len(groups) > 0 {
		worst = groups[0]
	}
	i := slices.IndexFunc(folders, func(f ops.Aside) bool { return f.Path == worst.folder })
	advice := folderAdvice{view: r.view, folder: folders[i]}
	if blocksRebuild {
		advice.opening = "enlarge the disk, or "
	}

	if worst.Keyspace != "" {
		// A longer text would be cut, perhaps within the command that discards.
		if step := advice.restore(worst.AsideGroup); len(step.String()) <= protocol.MaxTextBytes {
			return step
		}
	}
	return advice.copyFiles()
}

// folderAdvice words the steps for one folder of the node whose catalog is view.
type folderAdvice struct {
	view   *catalog.View
	folder ops.Aside
	// opening is an alternative to the step, or "".
	opening string
}

func (a folderAdvice) node() flotilla.NodeID { return a.view.Identity.NodeID }

// label returns a name for the folder's copies, which no other folder of the cluster has.
func (a folderAdvice) label() string {
	return fmt.Sprintf("aside-%d-%s", a.node(), path.Base(a.folder.Path))
}

// target names the folder where a status says "likewise for".
func (a folderAdvice) target() string { return fmt.Sprintf("%s of node %d", a.folder.Path, a.node()) }

// restore returns the step that brings the keyspace g back under a new name.
func (a folderAdvice) restore(g ops.AsideGroup) phrase.Step {
	file := a.label() + ".snap"
	copyName := freeName(a.view, kept.TenantName(g), a.label())
	check := a.opening + fmt.Sprintf(
		"run `flotilla aside save %[1]s %[2]s --node %[3]d` and `flotilla keyspace restore %[4]s --from %[2]s --as %[5]s`, "+
			"and look in that copy for writes that the cluster lacks; ",
		a.folder.Path, file, a.node(), g.Keyspace, copyName)
	end := a.whenItMayGo("the file")
	repeat := repeatAdvice(otherKeyspaces(a.folder, g.Keyspace), protocol.MaxTextBytes-len(check)-len(end))
	return phrase.Next("save_and_restore", check+repeat+end, g.Keyspace+" in "+a.target())
}

// copyFiles returns the step that copies the folder as it is.
func (a folderAdvice) copyFiles() phrase.Step {
	check := a.opening + fmt.Sprintf(
		"copy the folder with `flotilla aside save %s %s --node %d --files`, "+
			"and look in that copy for writes that the cluster lacks; ",
		a.folder.Path, a.label(), a.node())
	return phrase.Next("save_files", check+a.whenItMayGo("the copy"), a.target())
}

// whenItMayGo returns the end of a step. saved names what the step's save has made.
func (a folderAdvice) whenItMayGo(saved string) string {
	if a.folder.Problem != "" {
		return "keep the folder while a part of it is unread; `flotilla aside list` says why"
	}
	return fmt.Sprintf("the folder may go once it is saved without a warning, and %s is in a safe place: "+
		"`flotilla aside discard %s --node %d`", saved, a.folder.Path, a.node())
}

// otherKeyspaces returns the keyspaces that share a folder with keyspace, the worst first.
func otherKeyspaces(folder ops.Aside, keyspace string) (names []string) {
	for _, other := range worstOfEach([]ops.Aside{folder}) {
		if other.Keyspace != "" && other.Keyspace != keyspace {
			names = append(names, other.Keyspace)
		}
	}
	return names
}

// repeatAdvice says to restore the other keyspaces too. It names the first few, as far as they fit
// into maxBytes.
func repeatAdvice(others []string, maxBytes int) string {
	const maxNames, repeat = 5, "repeat the restore, with another --as, for "
	if len(others) == 0 {
		return ""
	}
	for n := min(len(others), maxNames); n > 0; n-- {
		text := repeat + strings.Join(others[:n], ", ")
		if n < len(others) {
			text += fmt.Sprintf(" and %d more", len(others)-n)
		}
		text += "; "
		if len(text) <= maxBytes {
			return text
		}
	}
	return repeat + "the others; "
}

// freeName returns a valid name that begins like name, has label in it, and that no keyspace has.
func freeName(view *catalog.View, name, label string) string {
	const maxNameBytes = 63
	for n, suffix := 2, "-"+label; ; n++ {
		candidate := name[:min(len(name), maxNameBytes-len(suffix))] + suffix
		if _, taken := view.NameOwner(candidate); !taken {
			return candidate
		}
		suffix = fmt.Sprintf("-%s-%d", label, n)
	}
}
