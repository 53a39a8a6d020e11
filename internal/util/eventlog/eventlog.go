// Package eventlog writes typed events as structured log lines. The event's type becomes the
// message and each field an attribute, so operators can filter by field and events need no
// logging code.
//
//	eventlog.Write(log, slog.LevelWarn, "raft", multiraft.DiskFull{Err: err})
//	// msg="raft: disk full" error="..."
package eventlog

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"unicode"
)

// Write logs the struct event as coming from source. A field FreeBytes is logged as free_bytes, Err
// as error, and a nested struct as a group. Nil errors and empty slices are left out.
func Write(log *slog.Logger, level slog.Level, source string, event any) {
	if !log.Enabled(context.Background(), level) {
		return
	}
	v := reflect.ValueOf(event)
	log.LogAttrs(context.Background(), level, source+": "+words(v.Type().Name(), ' '), fields(v)...)
}

func fields(v reflect.Value) []slog.Attr {
	attrs := make([]slog.Attr, 0, v.NumField())
	for i := range v.NumField() {
		name := words(v.Type().Field(i).Name, '_')
		f := v.Field(i)
		if name == "err" {
			name = "error"
		}
		switch kind := f.Kind(); {
		case kind == reflect.Interface && f.IsNil(), kind == reflect.Slice && f.Len() == 0:
			// A nil error or other interface, and an empty slice, get no attribute.
		case kind == reflect.Struct && isPlain(f.Type()):
			attrs = append(attrs, slog.GroupAttrs(name, fields(f)...))
		default:
			attrs = append(attrs, slog.Any(name, f.Interface()))
		}
	}
	return attrs
}

// isPlain reports whether a struct has only exported fields and no String or Error method.
func isPlain(t reflect.Type) bool {
	for field := range t.Fields() {
		if !field.IsExported() {
			return false
		}
	}
	return !t.Implements(reflect.TypeFor[fmt.Stringer]()) && !t.Implements(reflect.TypeFor[error]())
}

// words lower-cases a Go name and separates its words: DiskFull becomes "disk full" or "disk_full".
func words(name string, between rune) string {
	var b strings.Builder
	for i, r := range name {
		if unicode.IsUpper(r) && i > 0 {
			b.WriteRune(between)
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}
