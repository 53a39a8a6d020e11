package repocheck_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// foreignMatches match a text that others have worded. This list and the next two have the reason
// for each place, which is "file function", or "file variable" outside functions.
var foreignMatches = map[string]string{
	"catalog/revokednames.go encodePage":                     "an operator's note, which is stored once for a run of revocations",
	"cmd/flotilla/internal/bench/errors.go withoutGRPCFrame": "gRPC's frame around a message",
	"cmd/flotilla/internal/serve/devlive.go isBufferWarning": "quic-go's warning; ours is a constant that its writer shares",
	"server/link/source/errors.go classify":                  "etcd's and gRPC's errors, and those of a released source",
	"server/link/source/forward.go isRejection":              "etcd's and gRPC's errors, and those of a released source",
	"server/link/source/login.go needsNewLogin":              "etcd's errors",
	"server/link/source/settings.go RequestBytes":            "gRPC names its limit only in a text",
	"internal/node/http.go Write":                            "the log of net/http",
	"mvcc/damage.go hidePath":                                "the paths that package os puts into its errors",
	"internal/sys/quicsock/socket_linux.go ReadBatch":        "an error that internal/poll does not export",
	"server/backup/bucket/addressing.go do":                  "the errors of object stores",
	"server/etcd/clients.go failureOf":                       "etcd's errors",
	"server/etcd/overload.go withoutEtcdPrefix":              "etcd's errors",
	"server/etcd/refusals.go isMessageTooLarge":              "gRPC's error",
}

// releasedMatches match a text that released versions send or store, with no field beside it.
// releasedTexts keeps the words that they look for.
var releasedMatches = map[string]string{
	"internal/host/bootstrap/split.go splitError":                "the file that keeps a node out",
	"catalog/revocation.go CanBeUndone":                          "the mark in the note of a stored revocation",
	"catalog/correction.go Corrects":                             "the former time in the note of a stored revocation",
	"cmd/flotilla/internal/app/errors.go withoutRefusalPrefix":   "the group and code in a node's message",
	"cmd/flotilla/internal/etcdclient/errors.go ErrorMessage":    "the prefix of the etcd port's errors",
	"cmd/flotilla/internal/keyspace/connect.go connectSection":   "the lines of a node's snippet",
	"cmd/flotilla/internal/keyspace/summary.go foldResults":      "the nodes' checks and notes, to print similar ones once",
	"cmd/flotilla/internal/keyspace/summary.go withoutName":      "the nodes' checks and notes, to print similar ones once",
	"client/declared/trust.go addWarnings":                       "the name of a flag in a node's warning",
	"internal/operator/failover/preflight.go votersKnowBetter":   "what the voters of any release have found of a source",
	"internal/admin/carry/notelines.go SplitNotes":               "the lines of the released field Restored.Notes",
	"internal/util/textutil/redact.go Redact":                    "the lines of any node's log",
	"internal/util/textutil/redact.go redactions":                "the lines of any node's log",
	"internal/operator/disaster/ownmachines.go checkOwnMachines": "the plan of a node of 0.10",
	"quictransport/ban.go Banned":                                "the text with which a peer closes a connection",
	"server/admin.go changeSetting":                              "a client's arguments in Admin.Text",
	"server/backup/internal/ship/probe.go prepareIfShared":       "a path in the answer of any node to a probe",
	"server/etcd/refusallog.go explainRefusal":                   "the prefix of the etcd port's errors",
	"server/etcd/refusals.go isRelayedMemoryRefusal":             "another node's refusal",
	"server/revoke.go listRevocations":                           "a client's arguments in Admin.Text",
	"internal/admin/status/survey/naming.go groupsInText":        "the ids in any node's errors and findings, to add names for display",
}

// wordlessMatches look for no words of their own, so they work however the texts are worded. Most
// only keep a text from being said twice.
var wordlessMatches = map[string]string{
	"catalog/tenure.go equal":                                 "compares the ids of groups, in a field that is named like a text",
	"internal/host/steward/joiner.go try":                     "reports a member's answer once",
	"cmd/flotilla/internal/keyspace/summary.go foldedNotes":   "prints a note that all keyspaces have once",
	"internal/admin/status/causes/wording.go detail":          "shortens a chain of errors at its colons",
	"cmd/flotilla/internal/backup/past.go withRevisionFlag":   "replaces a flag by the one that the running command has",
	"internal/operator/helm/release.go await":                 "logs a reason once",
	"internal/host/recovery/programtext.go rewording":         "replaces the command's flags by the fields of Host.Recover",
	"server/link/compare.go notef":                            "lists a note once",
	"server/link/compare.go sameAs":                           "compares two results of one step in one process",
	"internal/operator/failover/preflight.go amend":           "lists a note once",
	"internal/operator/asidesave/asidesave.go Save":           "replaces a temporary path by the one that the operator knows",
	"internal/operator/disaster/passover.go reportUnkept":     "takes back the notes that the same process has made",
	"internal/operator/disaster/recover.go note":              "lists a note once",
	"internal/admin/status/findings/emit/compare.go Same":     "lists a finding without facts once",
	"internal/admin/status/findings/emit/compare.go SameStep": "lists the step of findings without facts once",
	"internal/util/phrase/phrase.go For":                      "fills in a placeholder",
	"internal/util/phrase/phrase.go String":                   "fills in a placeholder",
	"mvcc/offline.go offlineError":                            "takes the text of a sentinel out of an error that ceases to be one",
	"server/keyspaces/recent.go mergeRecent":                  "lists an event that several nodes have seen once",
	"server/request.go withKeyspaceName":                      "names a keyspace once",
}

// mayMatchTexts matches the files that are not part of the product, and the manual's reader, whose
// purpose is to search prose.
var mayMatchTexts = regexp.MustCompile(
	`_test\.go$|^(integration|scripts|internal/testutil|cmd/flotilla/internal/manual)/|test/`)

// Anybody must be able to reword a message without changing what the product does.
func TestNoDecisionRestsOnOurOwnTexts(t *testing.T) {
	files := slices.Concat(sources(t), parseModule(t, "deploy/controller"))
	files = slices.DeleteFunc(files, func(f sourceFile) bool { return mayMatchTexts.MatchString(f.path) })

	allowed := maps.Clone(foreignMatches)
	maps.Copy(allowed, releasedMatches)
	maps.Copy(allowed, wordlessMatches)
	stale := maps.Clone(allowed)
	for _, m := range findTextMatches(files) {
		delete(stale, m.place)
		if allowed[m.place] == "" {
			t.Errorf("%s: this searches or compares a text for people: decide by a field or a type. "+
				"If the text is a library's, or released nodes send or store it, list %q with the reason.",
				fset.Position(m.node.Pos()), m.place)
		}
	}
	for place := range stale {
		t.Errorf("%q matches no text: take it off the list", place)
	}
}

// releasedTexts are words by which one node, command or version recognizes what another has sent or
// stored, and the packages that write them.
var releasedTexts = []struct{ pkg, words string }{
	{"catalog", "can be undone"},
	{"internal/host/bootstrap", " (which has shut it out)"},
	{"internal/host/bootstrap", " (which has removed it)"},
	{"server/link", "the source was restored to a lower revision than the copy has, or the cluster from before its restore has come back"},
	{"server/link", "no member of the source has served any voter"},
	{"server/link", "the source has had no quorum"},
	{"server/link", "may be running"},
	{"internal/admin/tenant/certauth", "--move-clients binds them"},
	{"internal/util/budget", "memory budget (--memory) allows"},
	{"internal/util/budget", "memory budget (--memory) is full"},
	{"internal/util/budget", "memory budget (--memory) is in use"},
	{"mvcc/etcdfile", "the file is damaged at "},
	{"internal/format/mvccwire", "flotilla: the keyspace follows a source"},
	{"quictransport", "; refused are nodes "},
	{"server/etcd", "flotilla: keyspace %s is suspended"},
}

func TestReleasedTextsKeepTheirWords(t *testing.T) {
	files := productSources(t)
	for _, text := range releasedTexts {
		writes := func(f sourceFile) bool { return f.pkg() == text.pkg && hasLiteral(f, text.words) }
		if !slices.ContainsFunc(files, writes) {
			t.Errorf("%s must keep the words %q, because released versions look for them", text.pkg, text.words)
		}
	}
}

// hasLiteral reports whether a string in f contains words.
func hasLiteral(f sourceFile, words string) bool {
	for n := range ast.Preorder(f.ast) {
		if strings.Contains(stringOf(n), words) {
			return true
		}
	}
	return false
}

func TestTextFinder(t *testing.T) {
	caught := []string{
		`return err.Error() == other`,
		`return f.Next != g.Next`,
		`return e.Detail == errFull.Detail`,
		`return r.Reason == "timeout"`,
		`return line == "the disk is full"`,
		`switch s.Message() { case "full": }`,
		`return strings.Contains(s.Message(), "memory")`,
		`return strings.HasSuffix(e.Detail, name)`,
		`return strings.Contains(strings.ToLower(f.Text), name)`,
		`return strings.Contains(shorten(f.Text), name)`,
		`return strings.Contains(fmt.Sprint(err), name)`,
		`return strings.Contains(page, err.Error())`,
		`return strings.Split(r.Notes, "\n")`,
		`return strings.Cut(warning, ";")`,
		`return strings.ReplaceAll(f.Next, "NAME", name)`,
		`return bytes.Contains([]byte(err.Error()), name)`,
		`return slices.Contains(r.Notes, line)`,
		`return slices.Contains([]string{"a"}, err.Error())`,
		`return pattern.FindStringSubmatch(f.Text)`,
		`return regexp.MatchString(pattern, f.Text)`,
		`fmt.Sscanf(err.Error(), "%d", &n)`,

		// The text passes through a local variable.
		`a := err.Error(); b := a[1:] + "."; return strings.Index(b, name)`,
		`var a = f.Text; return a == name`,
		`for _, n := range r.Notes { return n == name }`,
		`return slices.ContainsFunc(r.Notes, func(n string) bool { return strings.HasPrefix(n, name) })`,

		// Only what is sought shows that the subject is a text.
		`return strings.HasPrefix(line, "this deletes ")`,
		`return strings.HasPrefix(line, ownPhrase)`,
		`return strings.HasPrefix(line, other.Phrase + name)`,
		`const local = "is gone"; return strings.HasSuffix(line, local)`,
		`return strings.Contains(line, "keyspace " + name)`,
		`return strings.Contains(line, fmt.Sprintf("%s is gone", name))`,
		`return bytes.HasPrefix(line, []byte("no leader"))`,
		`return strings.NewReplacer("a", "b", "the source", "c")`,
		"return regexp.MustCompile(`(\\d+) nodes are down`)",
	}
	for _, body := range caught {
		if len(textMatchesIn(t, body)) == 0 {
			t.Errorf("not caught: %s", body)
		}
	}

	harmless := []string{
		`return f.Text == "" || "" != err.Error()`,
		`return f.Code == other.Code`,
		`return command == "etcd lease grant"`,
		`return invalid.Reason == x509.Expired`,
		`return m.Hint == index`,
		`return strings.TrimPrefix(header, "Bearer ")`,
		`return strings.ReplaceAll(err.Error(), "\n", "\n  ")`,
		`return strings.ReplaceAll(line, "x", "no leader")`,
		`return strings.Join(r.Notes, "; ")`,
	}
	for _, body := range harmless {
		if len(textMatchesIn(t, body)) > 0 {
			t.Errorf("caught, but harmless: %s", body)
		}
	}
}

// textMatchesIn returns the matches in a function with this body.
func textMatchesIn(t *testing.T, body string) []textMatch {
	const own = `package own
		import "flotilla/other"
		const ownPhrase = "repeated from the backup: "
		func f(warning string) { %s }`
	const other = `package other
		const Phrase = "is kept as "
		type Message struct{ Hint uint64 }`

	parse := func(path, source string) sourceFile {
		f, err := parser.ParseFile(fset, path, source, parser.SkipObjectResolution)
		check(t, err)
		return sourceFile{path: path, ast: f}
	}
	return findTextMatches([]sourceFile{parse("own/own.go", fmt.Sprintf(own, body)), parse("other/other.go", other)})
}
