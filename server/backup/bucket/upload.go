package bucket

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"time"

	"github.com/minio/minio-go/v7"
)

const (
	// partBytes is the size of the parts of a large object. An upload reads and sends one at
	// a time.
	partBytes = 32 << 20
	// maxParts is S3's limit, so an object may have 312 GiB.
	maxParts = 10_000
	// abortTimeout is how long Put may outlast its context to abort an upload.
	abortTimeout = 3 * time.Second
)

// putOptions turns off the SHA-256 of the content, because each request carries an MD5 instead. The
// server checks the MD5, and buckets with object lock demand it.
var putOptions = minio.PutObjectOptions{DisableContentSha256: true, ContentType: "application/octet-stream"}

func md5Of(content []byte) string {
	sum := md5.Sum(content)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// Put uploads an object. One of less than partBytes takes a single request, and a larger one is
// sent in parts, as a multipart upload.
//
// minio's client could make the parts itself, but has three faults: it refuses to at Google's
// endpoint, it takes io.ErrUnexpectedEOF from r for the end of the object, and it may outlast its
// context by a minute.
//
// If a multipart upload fails, Put aborts it. If that fails too, or the process dies, the parts
// stay at the server. No listing of objects shows them. A lifecycle rule of the bucket can
// remove them.
func (b *s3) Put(ctx context.Context, key string, r io.Reader) error {
	core, key := minio.Core{Client: b.client}, b.prefix+key
	part, err := io.ReadAll(io.LimitReader(r, b.partBytes))
	if err != nil {
		return err
	}
	if size := int64(len(part)); size < b.partBytes {
		return explain(b.do(ctx, func() error {
			_, err := core.PutObject(ctx, b.name, key, bytes.NewReader(part), size, md5Of(part), "", putOptions)
			return err
		}))
	}

	var upload string
	err = b.do(ctx, func() (err error) {
		upload, err = core.NewMultipartUpload(ctx, b.name, key, putOptions)
		return err
	})
	if err != nil {
		return explain(err)
	}

	err = b.putParts(ctx, key, upload, part, r)
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.abortTimeout)
		defer cancel()
		// The upload's own error is the more useful one.
		_ = core.AbortMultipartUpload(ctx, b.name, key, upload)
	}
	return explain(err)
}

// putParts sends part and the rest, and completes the upload.
func (b *s3) putParts(ctx context.Context, key, upload string, part []byte, rest io.Reader) error {
	core := minio.Core{Client: b.client}
	var sent []minio.CompletePart
	for len(part) > 0 {
		if len(sent) == maxParts {
			return fmt.Errorf("an object of S3 cannot have more than %d bytes", maxParts*b.partBytes)
		}
		number := len(sent) + 1
		options := minio.PutObjectPartOptions{Md5Base64: md5Of(part), DisableContentSha256: true}
		var result minio.ObjectPart
		err := b.do(ctx, func() (err error) {
			content := bytes.NewReader(part)
			result, err = core.PutObjectPart(ctx, b.name, key, upload, number, content, content.Size(), options)
			return err
		})
		if err != nil {
			return err
		}
		sent = append(sent, minio.CompletePart{PartNumber: number, ETag: result.ETag})
		part, err = io.ReadAll(io.LimitReader(rest, b.partBytes))
		if err != nil {
			return err
		}
	}
	return b.do(ctx, func() error {
		_, err := core.CompleteMultipartUpload(ctx, b.name, key, upload, sent, minio.PutObjectOptions{})
		return err
	})
}
