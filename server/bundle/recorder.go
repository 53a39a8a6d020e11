package bundle

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla/internal/util/textutil"
)

const (
	// maxLevelBytes is how many bytes of lines a Recorder keeps for each log level. The levels have
	// separate limits, so that many lines about elections cannot displace the one error that has
	// caused them.
	maxLevelBytes = 256 << 10
	// maxText is the length at which a message or an attribute is cut off. maxStack is that length
	// for a stack trace.
	maxText, maxStack = 1 << 10, 8 << 10
)

// textAttributes are the names of the log attributes whose text is kept, after textutil.Redact has
// removed quoted text and secrets from it. Other attributes are kept only if they are numbers or
// times, so a new log line cannot leak data by default.
var textAttributes = []string{
	"addr", "address", "because", "cause", "direction", "error", "file", "flags", "from", "keyspace",
	"listen", "method", "next", "path", "reason",
	"spent", "state", "url", "version", "why", "zone", "compaction", "leader_zones", "oldest_version", "problem",
	"changed_settings",
}

// stackArguments matches the argument values that a stack trace shows for a call. They are removed,
// because they may hold bytes of a key.
var stackArguments = regexp.MustCompile(`(?m)\([^()]*\)$`)

// Line is a line of the log, redacted.
type Line struct {
	Time    time.Time  `json:"time"`
	Level   slog.Level `json:"level"`
	Message string     `json:"message"`
	// Attributes are of the form name=value.
	Attributes []string `json:"attributes,omitempty"`

	bytes int
}

// Recorder keeps the latest lines of a node's log for the debug bundle, which an operator may hand
// to others. So it redacts whatever might be a tenant's data or a secret. It keeps the lines from
// level Info up, whatever level is printed. The zero value is ready for concurrent use.
type Recorder struct {
	mu     sync.Mutex
	levels [3]struct { // info, warning and error
		lines []Line
		bytes int
	}
}

// Tee returns a logger that writes to both log and r.
func (r *Recorder) Tee(log *slog.Logger) *slog.Logger {
	return slog.New(slog.NewMultiHandler(logHandler{to: r}, log.Handler()))
}

// Lines returns what is kept, oldest first.
func (r *Recorder) Lines() []Line {
	r.mu.Lock()
	all := slices.Concat(r.levels[0].lines, r.levels[1].lines, r.levels[2].lines)
	r.mu.Unlock()
	slices.SortStableFunc(all, func(a, b Line) int { return a.Time.Compare(b.Time) })
	return all
}

// add keeps l, and drops the oldest lines of its level until they fit into maxLevelBytes.
func (r *Recorder) add(l Line) {
	// Estimate the memory of the line: the struct, the string headers and the text.
	l.bytes = int(reflect.TypeFor[Line]().Size()) + len(l.Message)
	for _, a := range l.Attributes {
		l.bytes += int(reflect.TypeFor[string]().Size()) + len(a)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	kept := &r.levels[levelIndex(l.Level)]
	kept.lines = append(kept.lines, l)
	kept.bytes = kept.bytes + l.bytes
	for kept.bytes > maxLevelBytes {
		kept.bytes -= kept.lines[0].bytes
		// Clear the dropped line, so that its strings can be garbage collected.
		kept.lines[0], kept.lines = Line{}, kept.lines[1:]
	}
}

// levelIndex returns the index in Recorder.levels for the lines of a level.
func levelIndex(level slog.Level) int {
	switch {
	case level >= slog.LevelError:
		return 2
	case level >= slog.LevelWarn:
		return 1
	}
	return 0
}

// logHandler is the slog.Handler of a Recorder.
type logHandler struct {
	to *Recorder
	// group is the prefix for the names of attributes, from WithGroup.
	group string
	// attributes holds the attributes from WithAttrs, already formatted.
	attributes []string
}

func (logHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}

func (h logHandler) WithGroup(name string) slog.Handler {
	h.group += name + "."
	return h
}

func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.attributes = appendAttributes(slices.Clip(h.attributes), h.group, attrs...)
	return h
}

func (h logHandler) Handle(_ context.Context, r slog.Record) error {
	l := Line{
		Time:       r.Time.UTC(),
		Level:      r.Level,
		Message:    cut(textutil.Redact(r.Message), maxText),
		Attributes: slices.Clip(h.attributes),
	}
	for a := range r.Attrs {
		l.Attributes = appendAttributes(l.Attributes, h.group, a)
	}
	h.to.add(l)
	return nil
}

// appendAttributes appends each attribute as name=value. The value is replaced by textutil.Redacted
// unless it is a stack trace, a time, a number, or one of textAttributes.
func appendAttributes(list []string, group string, attrs ...slog.Attr) []string {
	for _, a := range attrs {
		text := textutil.Redacted
		switch v := a.Value.Resolve(); {
		case v.Kind() == slog.KindGroup:
			list = appendAttributes(list, group+a.Key+".", v.Group()...)
			continue
		case a.Key == "stack":
			text = cut(stackArguments.ReplaceAllString(v.String(), "(...)"), maxStack)
		case v.Kind() == slog.KindTime, isNumeric(reflect.ValueOf(v.Any())), slices.Contains(textAttributes, a.Key):
			text = cut(textutil.Redact(fmt.Sprint(v.Any())), maxText)
		}
		list = append(list, group+a.Key+"="+text)
	}
	return list
}

// isNumeric reports whether v is a number, a bool, or a slice of uint64 such as a list of node ids.
func isNumeric(v reflect.Value) bool {
	return v.CanInt() ||
		v.CanUint() ||
		v.CanFloat() ||
		v.Kind() == reflect.Bool ||
		(v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint64)
}

func cut(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit], "") + "..."
}
