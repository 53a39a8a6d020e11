package carry

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/format/property"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
)

const (
	// maxNamed is the number of keyspaces that a message lists by name. The rest are only counted.
	maxNamed = 5
	// maxKeyBytes is the length up to which a suggested command includes the public keys with which
	// a backup is encrypted.
	maxKeyBytes = 200
)

// ClusterMissing returns the protections that a cluster loses in a restore. v is the cluster's
// catalog, and path is the kind of restore.
//
// A property is something that an operator has configured, and a restore does not carry over all of
// them. The tables property.Cluster and property.Tenant (for keyspaces) say which properties each
// kind of restore drops. A protection is a property whose loss must not go unnoticed, such as the
// backup. A property is a protection if its field Back, the command that brings it back, is
// not empty.
//
// The caller records the result in the catalog. Reports turns those entries into messages, which
// `flotilla status` shows until the operator brings the property back or dismisses the message.
func ClusterMissing(path property.Path, v *catalog.View) (missing []catalog.Missing) {
	for _, p := range property.Cluster.Dropped(path, partsOf(v)...) {
		if p.Back != "" {
			missing = append(missing, catalog.Missing{Name: p.Name, Value: commandValue(p, v)})
		}
	}
	return missing
}

// commandValue returns the value that the property p has in the cluster v, in the form in which an
// operator passes it to the command that brings the property back. The catalog stores this text,
// and nodes of every version print it as it is, so it has its quotes already.
func commandValue(p *property.Property, v *catalog.View) string {
	switch p.Name {
	case property.Backup:
		return BackupArguments(v.Backup()).String()
	case property.Standby:
		return standbyYAML(v.Standby())
	}
	return ""
}

// standbyYAML returns the standby settings of a cluster as one line of YAML.
func standbyYAML(s catalog.Standby) string {
	list := func(items []string) string { return `["` + strings.Join(items, `", "`) + `"]` }
	text := "{of: " + list(s.Of)
	if s.Credentials != "" {
		text += fmt.Sprintf(", credentials: %q", s.Credentials)
	}
	if len(s.Keyspaces) > 0 {
		text += ", keyspaces: " + list(s.Keyspaces)
	}
	if len(s.Except) > 0 {
		text += ", except: " + list(s.Except)
	}
	return text + "}"
}

// BackupArguments returns the arguments, a location and flags, of a command that sets up the backup
// b again.
func BackupArguments(b catalog.Backup) textutil.Command {
	keys := strings.Join(b.Recipients, ",")
	// If the keys are too long to print, show a placeholder. Leaving out --encrypt-to instead would
	// lead the operator to an unencrypted backup.
	if len(keys) > maxKeyBytes {
		keys = "KEYS"
	}
	keep := time.Duration(b.KeepSeconds) * time.Second
	every := time.Duration(b.EverySeconds) * time.Second
	words := textutil.Command{b.To, "--keep", textutil.FormatDuration(keep), "--every", textutil.FormatDuration(every)}
	for _, flag := range [][2]string{
		{"s3-endpoint", b.Endpoint}, {"s3-region", b.Region}, {"credentials", b.Credentials}, {"encrypt-to", keys},
	} {
		if flag[1] != "" {
			words = append(words, "--"+flag[0], flag[1])
		}
	}
	return words
}

// MissingBackup returns what v knows of the backup that a restore of the cluster has left out, or
// the zero value. Those are the interval, the retention, and one word in place of the Recipients.
// Every release has stored them only as BackupArguments.
func MissingBackup(v *catalog.View) (b catalog.Backup) {
	i := slices.IndexFunc(v.Missing(), func(m catalog.Missing) bool { return m.Name == property.Backup })
	if i < 0 {
		return b
	}
	words := strings.Fields(v.Missing()[i].Value)
	for j := 1; j < len(words); j++ {
		duration, _ := textutil.ParseDuration(words[j])
		switch words[j-1] {
		case "--keep":
			b.KeepSeconds = int64(duration.Seconds())
		case "--every":
			b.EverySeconds = int64(duration.Seconds())
		case "--encrypt-to":
			b.Recipients = []string{words[j]}
		}
	}
	return b
}

// withValue replaces the placeholder VALUE in command with value. If value is empty, the
// placeholder stays.
func withValue(command, value string) string {
	return strings.Replace(command, "VALUE", cmp.Or(value, "VALUE"), 1)
}

// Report says that one property is missing, and what to do about it.
type Report struct {
	Text phrase.Phrase
	Next phrase.Step
}

// Reports returns a Report for each property that the cluster or any of its keyspaces is missing.
func Reports(v *catalog.View) (reports []Report) {
	// Report the cluster's own properties, and collect those of keyspaces by the name of the
	// property.
	byProperty := map[string][]catalog.Missing{}
	for _, m := range v.Missing() {
		if m.Keyspace != "" {
			byProperty[m.Name] = append(byProperty[m.Name], m)
		} else if p := property.Cluster.Find(m.Name); p != nil {
			reports = append(reports, report(p, phrase.Words("the cluster"), m))
		}
	}

	// Make one report for all keyspaces that miss the same property. If there are several, no
	// single name fits into the advice, so the placeholder NAME is passed in the place of the
	// keyspace.
	for _, p := range property.Tenant {
		var names []string
		for _, m := range byProperty[p.Name] {
			names = append(names, m.Keyspace)
		}
		if len(names) == 1 {
			reports = append(reports, report(p, keyspaceList(names), byProperty[p.Name][0]))
		} else if len(names) > 1 {
			reports = append(reports, report(p, keyspaceList(names), catalog.Missing{Keyspace: "NAME"}))
		}
	}
	return reports
}

// report describes the missing property p. m is its entry in the catalog, and owner names the
// cluster or the keyspaces that miss it. p.Back is the command that brings the property back, and
// p.Dismiss the command that silences the report. Both are templates, in which NAME stands for the
// keyspace and VALUE for m.Value.
func report(p *property.Property, owner phrase.Phrase, m catalog.Missing) Report {
	text := phrase.Of("missing since a restore: the %s of %s", p.Name, owner)
	// targets lists the names and values that the suggested commands mention. If the command p.Back
	// takes no value, m.Value is shown in the text instead.
	var targets []string
	if m.Keyspace != "" {
		targets = append(targets, m.Keyspace)
	}
	if strings.Contains(p.Back, "VALUE") {
		targets = append(targets, m.Value)
	} else if m.Value != "" {
		text = phrase.Of("%s: %s", text, m.Value)
	}

	// The value of a keyspace's property is one argument. See commandValue for the cluster's.
	value := m.Value
	if m.Keyspace != "" && value != "" {
		value = textutil.ShellWord(value)
	}
	template := fmt.Sprintf("to get it back: %s; to do without: %s", p.Back, p.Dismiss)
	template = strings.ReplaceAll(template, "NAME", m.Keyspace)
	next := withValue(template, value)
	// A longer text would be cut on its way to the operator, and half a command may still run.
	if len(next) > protocol.MaxTextBytes {
		next = template
	}
	return Report{text, phrase.Next(p.Name, next, targets...)}
}

// keyspaceList returns a phrase that names the keyspaces in the given order. A phrase has a long
// and a short wording. The long wording is the text of Keyspaces.
func keyspaceList(names []string) phrase.Phrase {
	p := phrase.Keyspaces(names)
	p.Long = Keyspaces(names)
	p.Short = phrase.WithExamples("keyspace", names, len(names))
	return p
}

// Keyspaces returns a text such as "keyspaces a, b, c, d, e and 2 more".
func Keyspaces(names []string) string {
	switch {
	case len(names) == 1:
		return "keyspace " + names[0]
	case len(names) > maxNamed:
		return fmt.Sprintf("keyspaces %s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
	}
	return "keyspaces " + strings.Join(names, ", ")
}
