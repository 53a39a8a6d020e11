package declared

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/pemfile"
	"flotilla/internal/util/textutil"
)

const (
	// DefaultQuota is the quota of a new keyspace, in bytes.
	DefaultQuota = mvccwire.DefaultQuota
	// MinQuota is the smallest quota that an operator can set. A smaller one is probably a size
	// whose unit was left out.
	MinQuota = 4 << 10
	// MaxQuota is the largest quota that an operator can set.
	MaxQuota = 1 << 40

	// minBareQuota is the smallest quota without a unit that is taken as bytes without a notice. A
	// smaller number, such as 512, may be meant as MiB.
	minBareQuota = 1 << 20
	// maxSettings bounds the number of settings of a keyspace or cluster, and maxSettingBytes the
	// size of one setting's name and value. Both are far above what a cluster accepts. They only
	// ensure that the description of any keyspace fits into one request.
	maxSettings, maxSettingBytes = 32, 400
	// maxMistakes bounds the mistakes that one error lists, because a generated file may repeat the
	// same mistake for every keyspace.
	maxMistakes = 10
)

// ErrInvalid means that a description (see File) is wrong, or that the cluster cannot meet it.
// Nothing has been changed.
var ErrInvalid = errors.New("the description is not valid")

// File is a description of a cluster, or of a part of it, as `flotilla apply` reads it. It says
// what the settings and the keyspaces should be, and the cluster is then changed to match. What the
// description omits stays as it is.
//
// Parse makes a File from text. The method declaration then checks it with a checker, which
// collects all mistakes with their lines, and converts it to the request for the nodes.
type File struct {
	Cluster Cluster `json:"cluster,omitzero" yaml:"cluster,omitempty"`
	// Standby makes the cluster a standby of another. If it is nil, that setting stays as it is.
	Standby   *Standby   `json:"standby,omitempty" yaml:"standby,omitempty"`
	Keyspaces []Keyspace `json:"keyspaces" yaml:"keyspaces"`
	// FromResource says that the description comes from the Kubernetes controller, and stands for a
	// Keyspace resource. Only such a description may change a keyspace that a resource manages.
	FromResource bool `json:"-" yaml:"-"`

	// places has the file and line at which Parse has found each field, for error messages.
	places map[fieldRef]place
	// origin says whether the File is a real file, or was built by a single command such as
	// `flotilla keyspace set`.
	origin origin
	// NotADrill lets a restored standby be declared again, and allows a
	// declaration that fences a source at once. No file can say that, because a drill may be given
	// the same file.
	NotADrill bool `json:"-" yaml:"-"`
}

// place is a position in a file. The zero value means that the position is unknown.
type place struct {
	file string
	line int
}

func (p place) String() string { return fmt.Sprintf("%s:%d", p.file, p.line) }

// fieldRef names a field of a keyspace, or of the cluster if keyspace is empty.
type fieldRef struct{ keyspace, field string }

// Cluster describes the settings of the whole cluster, which are those of `flotilla cluster set`.
type Cluster struct {
	Settings map[string]string `json:"settings,omitempty" yaml:"settings,omitempty"`
}

// Keyspace describes one keyspace. A field that is nil or "" leaves that property of the keyspace
// unchanged.
type Keyspace struct {
	Name string `json:"name" yaml:"name"`
	// Quota is a size like 8GiB.
	Quota string `json:"quota,omitempty" yaml:"quota,omitempty"`
	// Settings are those of `flotilla keyspace set`.
	Settings map[string]string `json:"settings,omitempty" yaml:"settings,omitempty"`
	// Trust is the complete list of the CAs that the keyspace trusts, unless it is nil. Open admits
	// callers without a certificate, while etcd's authentication is off in the keyspace. Suspended
	// keeps all clients out.
	Trust     CAs   `json:"trust,omitzero" yaml:"trust,omitempty"`
	Open      *bool `json:"open,omitempty" yaml:"open,omitempty"`
	Suspended *bool `json:"suspended,omitempty" yaml:"suspended,omitempty"`
	// AllowEmpty lets the keyspace be created, empty, although an earlier keyspace of its name had
	// data. Normally that is refused, because the data may have been lost and should be restored.
	// It cannot be set in a file, because a file is applied again and again, and would then hide
	// every later loss too.
	AllowEmpty bool `json:"-" yaml:"-"`
	// ForceQuota lets Quota lower the quota below the keyspace's size, which stops its writes. Like
	// AllowEmpty, it cannot be set in a file.
	ForceQuota bool `json:"-" yaml:"-"`
}

// CAs is the list of the certificate authorities that a keyspace trusts. An empty list takes all
// trust away, while a nil one leaves it as it is. So an empty list must be encoded, and not
// omitted.
type CAs []CA

// CAsOf returns a list with one entry for each of certs. The list is never nil.
func CAsOf(certs []*x509.Certificate) CAs {
	list := CAs{}
	for _, c := range certs {
		list = append(list, CA{PEM: encodePEM(c)})
	}
	return list
}

// IsZero makes the JSON and YAML encoders omit a nil list, but not an empty one.
func (list CAs) IsZero() bool { return list == nil }

// CA is one entry of CAs. It holds the certificates of one or more authorities.
type CA struct {
	PEM string `json:"pem,omitempty" yaml:"pem,omitempty"`
	// File is the path of a file with the certificates. Only Parse reads such files, and it puts
	// their content into PEM.
	File string `json:"file,omitempty" yaml:"file,omitempty"`
	// Home makes this keyspace the one that serves the CA's clients when they name no keyspace.
	// That applies even if another keyspace has served them so far
	// (server/etcd/DESIGN.md#routing-of-clients).
	Home bool `json:"home,omitempty" yaml:"home,omitempty"`
	// NoHome has such clients refused instead. A keyspace can begin to share a CA with another only
	// if one of the two fields is set for that CA, or was set earlier.
	NoHome bool `json:"no-home,omitempty" yaml:"no-home,omitempty"`
}

// WithDefaults returns a copy of k in which an omitted quota, setting or trust has the value that
// it has in a new keyspace.
func (k Keyspace) WithDefaults() Keyspace {
	settings := defaultSettings()
	maps.Copy(settings, k.Settings)
	k.Settings, k.Quota = settings, cmp.Or(k.Quota, textutil.FormatSize(DefaultQuota))
	if k.Trust == nil {
		k.Trust = CAs{}
	}
	return k
}

// defaultSettings returns the settings of a new keyspace.
func defaultSettings() map[string]string {
	// Any id but 0 will do. Group 0 would yield the settings of the cluster.
	return steward.SettingsOf(new(catalog.View), &catalog.Group{ID: 1})
}

// ParseQuota reads a size like 8GiB, 8Gi or 8G.
func ParseQuota(text string) (int64, error) {
	if err := textutil.CheckSizeUnit(text); err != nil {
		return 0, fmt.Errorf("%.40q: %w", text, err)
	}
	quota, ok := textutil.ParseSize(text)
	if !ok || quota < MinQuota || quota > MaxQuota {
		return 0, fmt.Errorf("%.40q is not a size from %s to %s (like 8GiB)",
			text, textutil.FormatSize(MinQuota), textutil.FormatSize(MaxQuota))
	}
	return quota, nil
}

// mistakes is an error that lists the mistakes in a description, one on each line. It matches
// ErrInvalid.
type mistakes []string

func (list mistakes) Is(target error) bool { return target == ErrInvalid }

func (list mistakes) Error() string {
	if len(list) > maxMistakes {
		return fmt.Sprintf("%v\nand %d more", list[:maxMistakes], len(list)-maxMistakes)
	}
	return strings.Join(list, "\n")
}

func (list mistakes) orNil() error {
	if len(list) == 0 {
		return nil
	}
	return list
}

// checker collects the mistakes in a file.
type checker struct {
	file     *File
	mistakes mistakes
}

// refuse records a mistake in the field at, with its file and line if they are known.
func (c *checker) refuse(at fieldRef, format string, args ...any) {
	text := subject(at.keyspace) + ": " + fmt.Sprintf(format, args...)
	if where, found := c.file.places[at]; found {
		text = fmt.Sprintf("%v: %s", where, text)
	}
	c.mistakes = append(c.mistakes, text)
}

func subject(keyspace string) string {
	if keyspace == "" {
		return "cluster"
	}
	return "keyspace " + keyspace
}

// unknownWordMessage returns the message for a word that is not among the known ones.
func unknownWordMessage(kind, word string, known []string) string {
	if meant := textutil.Nearest(strings.ToLower(fmt.Sprintf("%.40s", word)), known); meant != "" {
		return fmt.Sprintf("unknown %s %+.40q: did you mean %s?", kind, word, meant)
	}
	return fmt.Sprintf("unknown %s %+.40q: the known ones are %s", kind, word, strings.Join(known, ", "))
}

// declaration checks f, and converts it to the request that is sent to the nodes. The keyspaces
// keep their order.
func (f *File) declaration() (ops.Declaration, error) {
	c := checker{file: f}
	seen := map[string]bool{}
	q := ops.Declaration{Settings: c.settings("", f.Cluster.Settings)}
	if f.Standby != nil {
		if err := f.Standby.stored().Check(); err != nil {
			c.refuse(standbyField, "standby: %v", err)
		}
	}

	for _, k := range f.Keyspaces {
		if err := catalog.CheckKeyspaceName(k.Name); err != nil {
			c.mistakes = append(c.mistakes, err.Error())
			continue
		} else if seen[k.Name] {
			c.refuse(fieldRef{k.Name, "name"}, "it is declared twice")
		}
		seen[k.Name] = true
		q.Keyspaces = append(q.Keyspaces, ops.DeclaredKeyspace{
			Name:     k.Name,
			Settings: c.settings(k.Name, k.Settings),
			Trust:    c.trust(k),
		})
	}
	return q, c.mistakes.orNil()
}

// settings checks the sizes of the settings of a keyspace, or of the cluster if keyspace is empty,
// and returns them sorted by name.
func (c *checker) settings(keyspace string, values map[string]string) (list []ops.Setting) {
	if len(values) > maxSettings {
		c.refuse(fieldRef{keyspace, "settings"}, "it has more than %d settings, which is more than exist", maxSettings)
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if len(name)+len(values[name]) > maxSettingBytes {
			c.refuse(fieldRef{keyspace, name}, "the setting %.40q has more than %d bytes", name, maxSettingBytes)
		}
		list = append(list, ops.Setting{Name: name, Value: settingForNodes(name, values[name])})
	}
	return list
}

// settingForNodes returns the value of a setting in a spelling that nodes of every version read.
// For example, the compaction "100 revisions" becomes "100".
func settingForNodes(name, value string) string {
	value = strings.TrimSpace(value)
	if name == "compaction" {
		return retention.WithoutUnit(value)
	}
	return value
}

// checkUnit refuses a value that is too easily misread to change a setting.
func checkUnit(name, value string) error {
	if name == "compaction" {
		return retention.CheckUnit(value)
	}
	return nil
}

// trust returns the CAs of k without duplicates. If a CA is listed several times, it has Home or
// NoHome set if any of those entries has.
func (c *checker) trust(k Keyspace) (list []ops.TrustedCA) {
	at := fieldRef{k.Name, "trust"}
	for _, entry := range k.Trust {
		if entry.File != "" {
			c.refuse(at, "trust: a file cannot be read here: give its content as pem")
			continue
		}

		certs, err := certificates([]byte(entry.PEM))
		if err != nil {
			c.refuse(at, "trust: %v", err)
		}

		for _, cert := range certs {
			if i := indexOf(list, cert.Raw); i >= 0 {
				list[i].Home = list[i].Home || entry.Home
				list[i].NoHome = list[i].NoHome || entry.NoHome
				continue
			}
			list = append(list, ops.TrustedCA{DER: cert.Raw, Home: entry.Home, NoHome: entry.NoHome})
			if len(list) > catalog.MaxAuthorities {
				c.refuse(at, "trust: a keyspace trusts %d CAs at most", catalog.MaxAuthorities)
				return nil
			}
		}
	}
	return list
}

func indexOf(list []ops.TrustedCA, der []byte) int {
	return slices.IndexFunc(list, func(ca ops.TrustedCA) bool { return slices.Equal(ca.DER, der) })
}

// certificates returns all certificates of a file in PEM or DER. Unlike pki.ParseAuthorities, it
// keeps those that have expired, because leaving one out would remove it from the trusted CAs.
func certificates(file []byte) ([]*x509.Certificate, error) {
	certs, err := pemfile.CertificatesOrDER(file)
	for _, cert := range certs {
		if len(cert.Raw) > catalog.MaxAuthorityBytes {
			return nil, fmt.Errorf("the certificate of %.100q has more than %d bytes",
				cert.Subject, catalog.MaxAuthorityBytes)
		}
	}
	return certs, err
}

func encodePEM(certs ...*x509.Certificate) string {
	var text []byte
	for _, c := range certs {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return string(text)
}

// Names returns the names of the keyspaces that f declares.
func (f File) Names() (names []string) {
	for _, k := range f.Keyspaces {
		names = append(names, k.Name)
	}
	return names
}
