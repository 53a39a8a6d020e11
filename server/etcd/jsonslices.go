package etcd

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"io"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// jsonSlice is the size up to which a message is translated in one go. That takes about seven times
// its size in memory.
const jsonSlice = 32 << 10

// writeJSONOf writes an encoded protobuf message as compact JSON. kind gives the message's type.
//
// A large message is translated field by field, so the memory does not grow with its size. The
// items of a repeated field must be adjacent, as they are in every message of this server.
func writeJSONOf(w io.Writer, kind protoreflect.Message, message encoded) error {
	if message.size() <= jsonSlice {
		text, err := translate(kind, slices.Concat(message...))
		if err == nil {
			_, err = w.Write(text)
		}
		return err
	}
	o := jsonObject{w: w, kind: kind}
	o.print("{")
	for rest := slices.Clone(message); o.err == nil && len(rest) > 0; {
		o.field(&rest)
	}
	o.endList()
	o.print("}")
	return o.err
}

// translate converts a whole encoded message to compact JSON.
func translate(kind protoreflect.Message, message []byte) ([]byte, error) {
	m := kind.New().Interface()
	if err := proto.Unmarshal(message, m); err != nil {
		return nil, err
	}
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var compact bytes.Buffer // protojson adds spaces that differ from build to build
	err = json.Compact(&compact, text)
	return compact.Bytes(), err
}

// jsonObject writes the fields of one message. After an error it writes nothing more.
type jsonObject struct {
	w       io.Writer
	kind    protoreflect.Message
	list    protoreflect.FieldDescriptor // the repeated field that is open, or nil
	written bool                         // whether any field was written
	err     error
}

func (o *jsonObject) print(text string) {
	if o.err == nil {
		_, o.err = io.WriteString(o.w, text)
	}
}

// field writes the first field of rest as JSON, and removes it from rest.
func (o *jsonObject) field(rest *encoded) {
	head := rest.peek(2 * binary.MaxVarintLen64)
	number, wireType, tagBytes := protowire.ConsumeTag(head)
	value, valueBytes := protowire.ConsumeVarint(head[max(tagBytes, 0):])
	if tagBytes < 0 || valueBytes < 0 {
		o.err = io.ErrUnexpectedEOF
		if rest.size() == 0 {
			*rest, o.err = nil, nil
		}
		return
	}

	whole := rest.cut(tagBytes + valueBytes)
	content := encoded(nil)
	if wireType == protowire.BytesType {
		content = rest.cut(int(value))
	}

	switch f := o.kind.Descriptor().Fields().ByNumber(number); {
	case f == nil:
	case f.Kind() == protoreflect.MessageKind:
		o.begin(f)
		if o.err == nil {
			o.err = writeJSONOf(o.w, o.kindOf(f), content)
		}
	case f.Kind() == protoreflect.BytesKind && (value > 0 || f.IsList()):
		o.begin(f)
		o.base64(content)
	default:
		o.scalar(slices.Concat(append(whole, content...)...))
	}
}

func (o *jsonObject) kindOf(f protoreflect.FieldDescriptor) protoreflect.Message {
	if f.IsList() {
		return o.kind.NewField(f).List().NewElement().Message()
	}
	return o.kind.NewField(f).Message()
}

// begin writes what comes before a value of f.
func (o *jsonObject) begin(f protoreflect.FieldDescriptor) {
	if f == o.list {
		o.print(",")
		return
	}
	o.separate()
	o.print(`"` + string(f.Name()) + `":`)
	if f.IsList() {
		o.list = f
		o.print("[")
	}
}

func (o *jsonObject) separate() {
	o.endList()
	if o.written {
		o.print(",")
	}
	o.written = true
}

func (o *jsonObject) endList() {
	if o.list != nil {
		o.list = nil
		o.print("]")
	}
}

func (o *jsonObject) base64(content encoded) {
	o.print(`"`)
	encoder := base64.NewEncoder(base64.StdEncoding, o.w)
	for i := 0; i < len(content) && o.err == nil; i++ {
		_, o.err = encoder.Write(content[i])
	}
	if o.err == nil {
		o.err = encoder.Close()
	}
	o.print(`"`)
}

// scalar writes one encoded field. It translates the field as a message of its own, and writes what
// is between the braces.
func (o *jsonObject) scalar(field []byte) {
	var text []byte
	text, o.err = translate(o.kind, field)
	if len(text) > len("{}") {
		o.separate()
		o.print(string(text[1 : len(text)-1]))
	}
}

// peek returns the first n bytes, or all if there are fewer.
func (e encoded) peek(n int) (head []byte) {
	for i := 0; i < len(e) && len(head) < n; i++ {
		head = append(head, e[i][:min(len(e[i]), n-len(head))]...)
	}
	return head
}

// cut removes the first n bytes, and returns them without a copy.
func (e *encoded) cut(n int) (head encoded) {
	for n > 0 && len(*e) > 0 {
		first := (*e)[0]
		taken := min(n, len(first))
		head = append(head, first[:taken])
		n -= taken
		(*e)[0] = first[taken:]
		if taken == len(first) {
			*e = (*e)[1:]
		}
	}
	return head
}
