// Package s3store implements [objectfence.Store] for Amazon S3 and compatible
// servers that support conditional writes. Fail the readiness probe until
// [objectfence.Check] passes, so that an unsuitable server stops a rollout.
//
// The client needs s3:GetObject, s3:PutObject and s3:ListBucket. Without
// s3:ListBucket, S3 reports a missing object as AccessDenied, so a new resource can
// be neither read nor written. Deleting versions, receipts and the object of a check
// needs s3:DeleteObject. Cleaning up after a failed upload needs s3:AbortMultipartUpload.
//
// Errors from the server wrap a [smithy.APIError], which holds the error code.
package s3store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"regexp"
	"strings"
	"time"
	"unicode"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
)

// abortTimeout limits the request that aborts a failed multipart upload.
const abortTimeout = 5 * time.Second

// bucketPattern is looser than Amazon's naming rules, which other servers do not share.
var bucketPattern = regexp.MustCompile(`^(arn:.+|\w[\w.:-]*)$`)

// multiRegionPattern matches the ARN of a Multi-Region Access Point, which has no region, and its
// alias.
var multiRegionPattern = regexp.MustCompile(`^arn:[^:]*:s3::[^:]*:accesspoint[/:]|\.mrap$`)

// directoryPattern matches the name of a directory bucket, or of an access point for one.
var directoryPattern = regexp.MustCompile(`--xa?-s3$`)

// Store keeps objects under a prefix of an S3 bucket. It is safe for concurrent
// use.
type Store struct {
	client   *s3.Client
	uploader *transfermanager.Client
	bucket   string
	prefix   string // empty, or ends with a slash
}

var _ objectfence.Store = (*Store)(nil)

// New returns a store whose objects have the keys prefix/name in an existing
// bucket. The prefix may be empty, and slashes at either end are ignored. New does
// not contact the server or modify client. It returns [token.ErrInvalid] if client
// is nil, bucket is not a name or ARN, or prefix contains a backslash, a control
// character, or a segment that is empty, "." or "..". It also refuses a Multi-Region Access
// Point, whose regions check conditions separately.
//
// The options configure uploads. By default, an upload has at most 10,000 parts of
// 8 MiB, which is 78 GiB. Raise PartSizeBytes for larger content.
func New(client *s3.Client, bucket, prefix string, options ...func(*transfermanager.Options)) (*Store, error) {
	if client == nil {
		return nil, fmt.Errorf("%w: S3 client is nil", token.ErrInvalid)
	}
	// Some servers normalize paths. They would then look in another bucket, or list
	// keys that differ from the ones written.
	if !bucketPattern.MatchString(bucket) {
		return nil, fmt.Errorf("%w: %q is not a bucket name or ARN", token.ErrInvalid, bucket)
	}
	if multiRegionPattern.MatchString(bucket) {
		return nil, fmt.Errorf("%w: %q is a Multi-Region Access Point, so each region would have its own fence; use one bucket",
			token.ErrInvalid, bucket)
	}
	prefix = strings.Trim(prefix, "/")
	if prefix != "" {
		if prefix == "." || !fs.ValidPath(prefix) || strings.Contains(prefix, `\`) || strings.ContainsFunc(prefix, unicode.IsControl) {
			return nil, fmt.Errorf("%w: prefix %q is not a clean path such as a/b", token.ErrInvalid, prefix)
		}
		prefix += "/"
	}
	uploader := transfermanager.New(client, func(o *transfermanager.Options) {
		o.FailTimeout = abortTimeout
		o.RequestChecksumCalculation = client.Options().RequestChecksumCalculation
		for _, option := range options {
			option(o)
		}
		o.S3 = uploadClient{o.S3}
	})
	return &Store{client: client, uploader: uploader, bucket: strings.Clone(bucket), prefix: prefix}, nil
}

// Format implements [fmt.Formatter]. It prints only the location, whatever the verb, so that
// s can be printed while it is in use.
func (s *Store) Format(f fmt.State, _ rune) { _, _ = fmt.Fprintf(f, "s3://%s/%s", s.bucket, s.prefix) }

// Get implements [objectfence.Store]. It returns [objectfence.ErrETag] if the
// response has no strong ETag.
func (s *Store) Get(ctx context.Context, name objectfence.Name) (objectfence.Object, error) {
	out, err := s.getObject(ctx, name)
	if err != nil {
		return objectfence.Object{}, err
	}
	defer out.Body.Close()
	body, err := io.ReadAll(io.LimitReader(out.Body, objectfence.MaxObjectBytes+1))
	etag := aws.ToString(out.ETag)
	switch {
	case err != nil:
		return objectfence.Object{}, s.wrapError(name, err)
	case len(body) > objectfence.MaxObjectBytes:
		return objectfence.Object{}, s.wrapError(name, objectfence.ErrTooLarge)
	case etag == "" || strings.HasPrefix(etag, "W/"):
		return objectfence.Object{}, s.wrapError(name, fmt.Errorf("%w: got %.64q", objectfence.ErrETag, etag))
	}
	return objectfence.Object{Body: body, ETag: objectfence.ETag(etag)}, nil
}

// Open implements [objectfence.Store] with one request. It does not resume an
// interrupted download.
func (s *Store) Open(ctx context.Context, name objectfence.Name) (io.ReadCloser, error) {
	out, err := s.getObject(ctx, name)
	if err != nil {
		return nil, err
	}
	return out.Body, nil
}

func (s *Store) getObject(ctx context.Context, name objectfence.Name) (*s3.GetObjectOutput, error) {
	if err := name.Validate(); err != nil {
		return nil, err
	}
	out, err := s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &s.bucket, Key: s.key(name)},
		func(o *s3.Options) { o.DisableLogOutputChecksumValidationSkipped = true }) // the guard verifies versions
	// Status 404 is not enough: a wrong bucket or endpoint causes it too.
	switch errorCode(err) {
	case "NoSuchKey":
		err = fmt.Errorf("%w: %w", objectfence.ErrNotFound, err)
	case "AccessDenied":
		err = fmt.Errorf("%w (reading requires s3:GetObject and s3:ListBucket)", err)
	}
	return out, s.wrapError(name, err)
}

// PutIf implements [objectfence.Store] with one request. It disables the client's
// retries, because the response to a retry would hide whether an earlier attempt
// succeeded. The guard resolves the outcome and retries instead.
func (s *Store) PutIf(ctx context.Context, name objectfence.Name, body []byte, match objectfence.ETag) (objectfence.ETag, error) {
	if err := name.Validate(); err != nil {
		return objectfence.Absent, err
	}
	if len(body) > objectfence.MaxObjectBytes {
		return objectfence.Absent, s.wrapError(name, objectfence.ErrTooLarge)
	}
	in := &s3.PutObjectInput{Bucket: &s.bucket, Key: s.key(name), Body: bytes.NewReader(body)}
	if match == objectfence.Absent {
		in.IfNoneMatch = aws.String("*")
	} else {
		in.IfMatch = aws.String(strings.Clone(string(match)))
	}
	out, err := s.client.PutObject(ctx, in, func(o *s3.Options) { o.Retryer = aws.NopRetryer{} })
	if err == nil {
		return objectfence.ETag(aws.ToString(out.ETag)), nil
	}
	status := httpStatus(err)
	code := errorCode(err)
	switch {
	case status == http.StatusPreconditionFailed,
		code == "ConditionalRequestConflict", code == "OperationAborted", // 409: a concurrent request won
		code == "NoSuchKey" && match != objectfence.Absent:
		err = fmt.Errorf("%w: %w", objectfence.ErrPreconditionFailed, err)
	case status == http.StatusRequestTimeout, status == http.StatusTooManyRequests, code == "RequestTimeout":
		// Transient. The guard retries errors that it cannot classify.
	case status >= http.StatusMultipleChoices && status < http.StatusInternalServerError, status == http.StatusNotImplemented:
		err = fmt.Errorf("%w: %w", objectfence.ErrRejected, err)
	}
	return objectfence.Absent, s.wrapError(name, err)
}

// Upload implements [objectfence.Store]. Large bodies use a multipart upload, which
// buffers about 64 MiB by default. If that fails, Upload spends up to 5 seconds
// aborting it, even after ctx is done. If the server completes it without an ETag, one
// more request confirms that the object exists.
func (s *Store) Upload(ctx context.Context, name objectfence.Name, body io.Reader) error {
	if err := name.Validate(); err != nil {
		return err
	}
	_, err := s.uploader.UploadObject(ctx, &transfermanager.UploadObjectInput{Bucket: &s.bucket, Key: s.key(name), Body: body})
	return s.wrapError(name, err)
}

// uploadClient is the uploader's client. S3 can send status 200, fail, and then end the answer
// without a result. The SDK takes that for a success, so uploadClient checks the result.
type uploadClient struct{ transfermanager.S3APIClient }

// CreateMultipartUpload fails if the answer has no upload ID, on which the uploader would panic.
func (c uploadClient) CreateMultipartUpload(
	ctx context.Context, in *s3.CreateMultipartUploadInput, options ...func(*s3.Options),
) (*s3.CreateMultipartUploadOutput, error) {
	out, err := c.S3APIClient.CreateMultipartUpload(ctx, in, options...)
	if err == nil && aws.ToString(out.UploadId) == "" {
		return nil, errors.New("the server has returned no ID for the upload; try again")
	}
	return out, err
}

// CompleteMultipartUpload fails unless the object exists, and the uploader then aborts the upload.
// Otherwise the guard would commit a missing version, and DeleteUnreferenced would delete the last
// good one. A healthy server can omit the ETag too, so an answer without one is checked with
// HeadObject. The name is new, so only this upload can have created the object.
func (c uploadClient) CompleteMultipartUpload(
	ctx context.Context, in *s3.CompleteMultipartUploadInput, options ...func(*s3.Options),
) (*s3.CompleteMultipartUploadOutput, error) {
	out, err := c.S3APIClient.CompleteMultipartUpload(ctx, in, options...)
	if err != nil || aws.ToString(out.ETag) != "" {
		return out, err
	}
	if _, err := c.HeadObject(ctx, &s3.HeadObjectInput{Bucket: in.Bucket, Key: in.Key}); err != nil {
		return nil, fmt.Errorf("the server has not confirmed the upload; try again: %w", err)
	}
	return out, nil
}

// List implements [objectfence.Store] with one request per 1,000 objects. It skips
// keys that are not valid names, such as those of a store with a longer prefix.
//
// A directory bucket lists only prefixes that end in a slash. There, List reads the names of all
// objects of the store, and filters them.
func (s *Store) List(ctx context.Context, prefix objectfence.Name) ([]objectfence.Name, error) {
	in := &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: s.key(prefix)}
	if directoryPattern.MatchString(s.bucket) {
		in.Prefix = s.key("")
		in.Delimiter = aws.String("/") // skips the subdirectories
	}
	var names []objectfence.Name
	pages := s3.NewListObjectsV2Paginator(s.client, in)
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, s.wrapError(prefix, err)
		}
		for _, object := range page.Contents {
			name := objectfence.Name(strings.TrimPrefix(aws.ToString(object.Key), s.prefix))
			if name.Validate() == nil && strings.HasPrefix(string(name), string(prefix)) {
				names = append(names, name)
			}
		}
	}
	return names, nil
}

// Remove implements [objectfence.Store]. In a bucket with versioning, it only adds
// a delete marker.
func (s *Store) Remove(ctx context.Context, name objectfence.Name) error {
	if err := name.Validate(); err != nil {
		return err
	}
	_, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.bucket, Key: s.key(name)})
	switch errorCode(err) {
	case "NoSuchKey":
		return nil
	case "AccessDenied":
		err = fmt.Errorf("%w: %w", objectfence.ErrRejected, err)
	}
	return s.wrapError(name, err)
}

func (s *Store) key(name objectfence.Name) *string { return aws.String(s.prefix + string(name)) }

func (s *Store) wrapError(name objectfence.Name, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("s3store: s3://%s/%s%s: %w", s.bucket, s.prefix, name, err)
}

// errorCode returns the server's error code, or "" if err has none.
func errorCode(err error) string {
	apiErr, ok := errors.AsType[smithy.APIError](err)
	if !ok {
		return ""
	}
	return apiErr.ErrorCode()
}

// httpStatus returns the status of the response that caused err, or 0 if there was
// none.
func httpStatus(err error) int {
	responseErr, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok {
		return 0
	}
	return responseErr.HTTPStatusCode()
}
