package declared

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"go.yaml.in/yaml/v4"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/textutil"
	"flotilla/internal/util/yamlflags"
)

const (
	// MaxBytes limits the total size of the files of a description, which is the input of `flotilla
	// apply`. Even the description of a cluster with the most keyspaces and CAs that it can have is
	// smaller.
	MaxBytes = 16 << 20
	// maxExpanded bounds the size of a description with its aliases expanded and its CA files read.
	// Each YAML node counts with the length of its text plus nodeBytes.
	maxExpanded, nodeBytes = 4 * MaxBytes, 32
	// maxFields limits the entries of one YAML mapping. It is so high because the top-level mapping
	// may define several anchors for each keyspace.
	maxFields = 100_000
	// maxMergeDepth bounds the nesting of YAML merges (<<). That also stops a mapping that
	// merges itself.
	maxMergeDepth = 8
	// maxCAFile limits the size of a file with CA certificates. It is twice the size, in PEM, of
	// the largest set of CAs that a keyspace can trust.
	maxCAFile = 384 << 10
)

// keyspaceSettings and clusterSettings return the settings with their defaults. They are computed
// only once, because every unknown field of a file is looked up in them.
var (
	keyspaceSettings = sync.OnceValue(defaultSettings)
	clusterSettings  = sync.OnceValue(func() map[string]string {
		// An empty Group has the id 0, and the settings of group 0 are those of the cluster.
		return steward.SettingsOf(new(catalog.View), new(catalog.Group))
	})
)

// parser builds a File from YAML nodes. A File is a description of a cluster and its keyspaces, as
// `flotilla apply` takes it, and may be spread over several texts. The methods document, cluster,
// standby, keyspace, settings and trust each parse the part of that name. They use fields, items,
// texts, text and boolean to read YAML's mappings, lists and values.
//
// The parser does not stop at a mistake. To refuse something is to record the mistake with its
// line, and go on. The parser also notes the place of each field in file.places, for later
// messages. It takes every value as the text that was written, so `name: 007` and `compaction: off`
// mean what they say, whatever type YAML would give them.
//
// YAML can name a node with an anchor (&x), repeat it with an alias (*x), and merge a mapping into
// another (<<). A small text can thus expand enormously, so the parser counts every node that it
// visits, and stops at maxExpanded.
type parser struct {
	file     File
	mistakes mistakes
	// expandedBytes counts the bytes read so far, towards maxExpanded.
	expandedBytes int
	// name is the file name of the text that is being read. dir is the directory to which the paths
	// in that text are relative.
	name, dir string
}

// Parse reads a description in YAML or JSON. text is a file's content, decoded by package textutil.
// Error messages begin with name. The paths of CAs are relative to dir. Every error matches
// ErrInvalid.
func Parse(name, text, dir string) (File, error) {
	p := newParser()
	p.read(name, text, dir)
	return p.result()
}

func newParser() *parser { return &parser{file: File{places: map[fieldRef]place{}}} }

// read adds one text to the description.
func (p *parser) read(name, text, dir string) {
	documents, err := yamlflags.Documents(name, text)
	if err != nil {
		p.mistakes = append(p.mistakes, err.Error())
	} else {
		documents = slices.DeleteFunc(documents, isNull)
		if len(documents) == 0 {
			p.mistakes = append(p.mistakes, name+" is empty: to declare nothing, write `keyspaces: []`")
		}
	}
	p.name, p.dir = name, dir
	for _, d := range documents {
		p.document(d)
	}
}

// overLimit reports whether the description has become too large. Nothing more is read or
// recorded then.
func (p *parser) overLimit() bool {
	return p.expandedBytes > maxExpanded || len(p.file.Keyspaces) > protocol.MaxGroups
}

// result returns the description, or its mistakes. If a limit was exceeded, it adds that mistake.
func (p *parser) result() (File, error) {
	switch {
	case len(p.file.Keyspaces) > protocol.MaxGroups && len(p.mistakes) == 0:
		return File{}, mistakes{
			fmt.Sprintf("%s: more than %d keyspaces are declared, and no cluster can have so many",
				p.name, protocol.MaxGroups),
		}
	case p.expandedBytes > maxExpanded:
		tooLarge := fmt.Sprintf("%s: its aliases and files expand to more than %s",
			p.name, textutil.FormatSize(maxExpanded))
		// Cut the list, so that tooLarge is among the maxMistakes that are printed.
		return File{}, append(p.mistakes[:min(len(p.mistakes), maxMistakes-1)], tooLarge)
	}
	return p.file, p.mistakes.orNil()
}

func isNull(n *yaml.Node) bool { return n.Tag == "!!null" }

func (p *parser) placeOf(n *yaml.Node) place { return place{p.name, n.Line} }

// earlierPlace returns where a field was found before, as "line 2" or "other.yaml:2", or "" if it
// is new.
func (p *parser) earlierPlace(at fieldRef) string {
	switch where, found := p.file.places[at]; {
	case !found:
		return ""
	case where.file == p.name:
		return fmt.Sprint("line ", where.line)
	default:
		return where.String()
	}
}

// refuse records a mistake at the line of n. Its text counts towards maxExpanded, which bounds the
// memory that mistakes take.
func (p *parser) refuse(n *yaml.Node, format string, args ...any) {
	if p.overLimit() {
		return
	}
	text := fmt.Sprintf("%v: ", p.placeOf(n)) + fmt.Sprintf(format, args...)
	p.expandedBytes += len(text)
	// Skip duplicates, which arise because each alias repeats the mistake of its anchor. Only the
	// first maxMistakes are printed, so only those are searched.
	if !slices.Contains(p.mistakes[:min(len(p.mistakes), maxMistakes)], text) {
		p.mistakes = append(p.mistakes, text)
	}
}

func (p *parser) document(n *yaml.Node) {
	for _, f := range p.fields(n, "the file") {
		switch name := f.key.Value; {
		case name == "cluster":
			p.cluster(f.value)
		case name == "standby":
			p.standby(f)
		case name == "keyspaces":
			for item := range p.items(f) {
				p.keyspace(item)
			}
		case name == "apiVersion":
			p.refuse(f.key, "this is a resource of Kubernetes: give it to kubectl apply")
			return
		case !strings.HasPrefix(name, "x-"): // Fields that begin with x- are a place for anchors.
			p.refuseUnknown(f, nil, "cluster", "standby", "keyspaces")
		}
	}
}

func (p *parser) cluster(n *yaml.Node) {
	for _, f := range p.fields(n, "cluster") {
		if f.key.Value == "settings" {
			p.settings(f.value, "", &p.file.Cluster.Settings)
		} else {
			p.refuseUnknown(f, clusterSettings(), "settings")
		}
	}
}

// standby parses the declaration that this cluster is a standby. The value "none" gives an empty
// Standby, which removes the declaration.
func (p *parser) standby(entry field) {
	if first := p.earlierPlace(standbyField); first != "" {
		p.refuse(entry.key, "standby is already declared in %s, and a cluster has one source", first)
	}
	s, mistakesBefore := new(Standby), len(p.mistakes)
	p.file.Standby = s
	p.file.places[standbyField] = p.placeOf(entry.key)
	if entry.value.Kind == yaml.ScalarNode {
		if entry.value.Value != "none" {
			p.refuse(entry.key, "standby has the fields of, credentials, keyspaces and except, "+
				"or is `none` to remove the declaration")
		}
		return
	}

	for _, f := range p.fields(entry.value, "standby") {
		switch f.key.Value {
		case "of":
			s.Of = p.texts(f)
		case "credentials":
			s.Credentials = p.text(f)
		case "keyspaces":
			s.Keyspaces = p.texts(f)
			// Without this field, all keyspaces are followed. An empty list may come from a
			// template that has failed, and must not have that effect.
			if len(s.Keyspaces) == 0 {
				p.refuse(f.key, "keyspaces is empty: remove the line to follow all, or write `standby: none`")
			}
		case "except":
			s.Except = p.texts(f)
		default:
			p.refuseUnknown(f, nil, "of", "credentials", "keyspaces", "except")
		}
	}
	if len(s.Of) == 0 && len(p.mistakes) == mistakesBefore {
		p.refuse(entry.key, "standby needs the etcd ports of its source, like `of: [a1:2379, a2:2379, a3:2379]`")
	}
}

// texts returns a list of values. A single value counts as a list of one.
func (p *parser) texts(f field) (list []string) {
	items := []*yaml.Node{f.value}
	if f.value.Kind == yaml.SequenceNode {
		items = f.value.Content
	}
	for _, item := range items {
		if p.overLimit() {
			break
		}
		list = append(list, p.text(field{f.key, p.resolve(item)}))
	}
	return list
}

func (p *parser) keyspace(n *yaml.Node) {
	// Read the name first, because the places and mistakes of the other fields are recorded
	// under it.
	fields := p.fields(n, "a keyspace")
	name, isDuplicate := p.keyspaceName(n, fields)
	if isDuplicate {
		return
	}

	k := Keyspace{Name: name}
	for _, f := range fields {
		p.file.places[fieldRef{k.Name, f.key.Value}] = p.placeOf(f.key)
		switch f.key.Value {
		case "name":
		// It was read above.
		case "quota":
			k.Quota = p.text(f)
		case "settings":
			p.settings(f.value, k.Name, &k.Settings)
		case "trust":
			k.Trust = p.trust(f)
		case "open":
			k.Open = new(p.boolean(f))
		case "suspended":
			k.Suspended = new(p.boolean(f))
		default:
			p.refuseUnknown(f, keyspaceSettings(), "name", "quota", "settings", "trust", "open", "suspended")
		}
	}
	p.file.Keyspaces = append(p.file.Keyspaces, k)
}

// keyspaceName returns the name among the fields of the keyspace n. It refuses a name that is
// missing, invalid or a duplicate.
func (p *parser) keyspaceName(n *yaml.Node, fields []field) (name string, isDuplicate bool) {
	i := slices.IndexFunc(fields, func(f field) bool { return f.key.Value == "name" })
	if i < 0 {
		p.refuse(n, "this keyspace has no name: begin it with `- name: NAME`")
		return "", false
	}
	name = p.text(fields[i])
	if name == "" { // p.text has recorded the mistake.
		return "", false
	}
	if err := catalog.CheckKeyspaceName(name); err != nil {
		p.refuse(fields[i].key, "%v", err)
		return name, false
	}
	if first := p.earlierPlace(fieldRef{name, "name"}); first != "" {
		p.refuse(n, "keyspace %s is already declared in %s", name, first)
		return name, true
	}
	return name, false
}

// settings adds the settings in n to *values, and makes that map if it is nil. keyspace is empty
// for the settings of the cluster. The names of the settings are not checked here, because the
// cluster may be newer than this program, and know more of them.
func (p *parser) settings(n *yaml.Node, keyspace string, values *map[string]string) {
	for _, f := range p.fields(n, "settings") {
		at := fieldRef{keyspace, f.key.Value}
		if _, twice := (*values)[at.field]; twice {
			p.refuse(f.key, "%.40q is already set in %s", at.field, p.earlierPlace(at))
		}
		if len(*values) > maxSettings { // File.declaration reports this mistake.
			return
		} else if *values == nil {
			*values = map[string]string{}
		}
		(*values)[at.field] = strings.Join(p.texts(f), ",")
		p.file.places[at] = p.placeOf(f.key)
	}
}

// trust parses the list of the CAs that a keyspace trusts. It reads the files that the list names,
// so each CA in the result has its certificates in PEM. An entry with "home" also sends the CA's
// clients to this keyspace when they name none, and one with "no-home" has them refused.
func (p *parser) trust(list field) CAs {
	if isNull(list.value) {
		p.refuse(list.key, "trust has no value: write [] to trust no CA, or remove the line to change nothing")
	}
	all := CAs{}
	for item := range p.items(list) {
		if ca, ok := p.trustEntry(item); ok {
			all = append(all, ca)
		}
	}
	return all
}

// trustEntry parses one entry of the list "trust". It reports false if the entry has a mistake.
func (p *parser) trustEntry(item *yaml.Node) (_ CA, ok bool) {
	var ca CA
	mistakesBefore := len(p.mistakes)
	for _, f := range p.fields(item, "an entry of trust, like `- file: ca.crt`,") {
		switch f.key.Value {
		case "pem":
			ca.PEM = p.text(f)
		case "file":
			ca.File = p.text(f)
		case "home":
			ca.Home = p.boolean(f)
		case "no-home":
			ca.NoHome = p.boolean(f)
		default:
			p.refuseUnknown(f, nil, "file", "pem", "home", "no-home")
		}
	}
	if len(p.mistakes) > mistakesBefore {
		return CA{}, false
	}

	hasPEM, hasFile := ca.PEM != "", ca.File != ""
	if hasPEM == hasFile {
		p.refuse(item, "an entry of trust needs either file or pem")
		return CA{}, false
	}
	certs, err := p.certificatesOf(ca)
	if err != nil {
		p.refuse(item, "%.200s: %v", cmp.Or(ca.File, "pem"), err)
		return CA{}, false
	}
	return CA{PEM: encodePEM(certs...), Home: ca.Home, NoHome: ca.NoHome}, true
}

// certificatesOf returns the certificates of one entry of the list "trust". A file may be in PEM
// or DER.
func (p *parser) certificatesOf(ca CA) ([]*x509.Certificate, error) {
	if ca.File == "" {
		return certificates([]byte(ca.PEM))
	}
	if !filepath.IsAbs(ca.File) {
		ca.File = filepath.Join(p.dir, ca.File)
	}

	f, err := os.Open(ca.File)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	raw, err := io.ReadAll(io.LimitReader(f, maxCAFile+1))
	p.expandedBytes += len(raw)
	if err != nil {
		return nil, err
	}
	if len(raw) > maxCAFile {
		return nil, fmt.Errorf("it has more than %d bytes", maxCAFile)
	}
	return certificates(raw)
}

// field is an entry of a mapping. Neither node is an alias.
type field struct{ key, value *yaml.Node }

// refuseUnknown refuses the unknown field f. known lists the fields that are allowed in its place.
// If f's name is a key of the map settings, which may be nil, the message says that f belongs below
// "settings:".
func (p *parser) refuseUnknown(f field, settings map[string]string, known ...string) {
	// Return early, because the message suggests a similar word, which is slow to find.
	if p.overLimit() {
		return
	} else if _, found := settings[f.key.Value]; found {
		p.refuse(f.key, "%s is a setting: put it below `settings:`", f.key.Value)
	} else if !p.refuseCurlyQuotes(f.key) {
		p.refuse(f.key, "%s", unknownWordMessage("field", f.key.Value, known))
	}
}

// resolve follows an alias, and counts the node towards maxExpanded.
func (p *parser) resolve(n *yaml.Node) *yaml.Node {
	n = cmp.Or(n.Alias, n)
	p.expandedBytes += nodeBytes + len(n.Value)
	if !yamlflags.IsPlain(n) && n.Tag != "!!merge" {
		p.refuse(n, "the tag %.40s is not supported", n.Tag)
	}
	return n
}

// fields returns the entries of a mapping, followed by the merged ones (<<) that it does not
// override. what names the mapping in messages.
func (p *parser) fields(n *yaml.Node, what string) []field { return p.fieldsAtDepth(n, what, 0) }

// fieldsAtDepth is like fields. depth counts the merges that have led to the mapping.
func (p *parser) fieldsAtDepth(n *yaml.Node, what string, depth int) (all []field) {
	n = p.resolve(n)
	switch {
	case isNull(n) || p.overLimit():
		return nil
	case strings.Contains(n.Value, ":\u00a0"):
		p.refuse(n, "a no-break space follows the colon: type a plain one")
		return nil
	case n.Kind != yaml.MappingNode:
		p.refuse(n, "%s must be a mapping of `field: value`", what)
		return nil
	case len(n.Content) > 2*maxFields:
		// Content has a node for each key and one for each value.
		p.refuse(n, "%s has more than %d fields", what, maxFields)
		return nil
	case depth > maxMergeDepth:
		p.refuse(n, "merges (<<) are nested deeper than %d levels", maxMergeDepth)
		return nil
	}

	// merged has the mappings that a key << refers to. lines maps each key seen so far to its line.
	var merged []*yaml.Node
	lines := map[string]int{}
	for pair := range slices.Chunk(n.Content, 2) {
		f := field{p.resolve(pair[0]), p.resolve(pair[1])}
		switch first := lines[f.key.Value]; {
		case first > 0:
			// The key has been seen before, since lines count from 1.
			p.refuse(pair[0], "%.40q is already set in line %d", f.key.Value, first)
		case f.key.Tag != "!!merge":
			all = append(all, f)
		case f.value.Kind == yaml.SequenceNode:
			merged = f.value.Content
		default:
			// The key << has a single mapping as its value.
			merged = pair[1:]
		}
		lines[f.key.Value] = pair[0].Line
	}

	for _, source := range merged {
		for _, f := range p.fieldsAtDepth(source, "what << merges", depth+1) {
			if lines[f.key.Value] == 0 {
				all = append(all, f)
				lines[f.key.Value] = f.key.Line
			}
		}
	}
	return all
}

// items yields the entries of the list in f. It refuses a value that is neither a list nor null.
func (p *parser) items(f field) iter.Seq[*yaml.Node] {
	return func(yield func(*yaml.Node) bool) {
		if f.value.Kind != yaml.SequenceNode && !isNull(f.value) {
			p.refuse(f.key, "%s must be a list, whose entries begin with `- `", f.key.Value)
			return
		}
		for _, item := range f.value.Content {
			if p.overLimit() || !yield(item) {
				return
			}
		}
	}
}

// text returns the value of f, which must be a single one, or "" after a mistake. An empty value is
// refused, because it is usually a variable that a template has not filled in.
func (p *parser) text(f field) string {
	switch value := strings.TrimSpace(f.value.Value); {
	case f.value.Kind != yaml.ScalarNode:
		p.refuse(f.key, "%.40s must be a single value", f.key.Value)
	case isNull(f.value) || value == "":
		p.refuse(f.key, "%.40s has no value: give one, or remove the line", f.key.Value)
	case !p.refuseCurlyQuotes(f.value):
		return value
	}
	return ""
}

// refuseCurlyQuotes refuses a text that begins with one of the curly quotes of a word processor. It
// reports whether it has refused.
func (p *parser) refuseCurlyQuotes(n *yaml.Node) bool {
	found := strings.IndexAny(n.Value, "“”„‘’«»") == 0
	if found {
		p.refuse(n, "%.40s is in typographic quotes: use straight ones", n.Value)
	}
	return found
}

// boolean returns the value of f, which must be true or false.
func (p *parser) boolean(f field) bool {
	text := p.text(f)
	value, ok := textutil.ParseBool(text)
	if !ok && text != "" {
		p.refuse(f.key, "%s is true or false, not %.40q", f.key.Value, text)
	}
	return value
}
