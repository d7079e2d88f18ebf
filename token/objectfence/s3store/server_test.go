package s3store

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/token/objectfence/storetest"
)

// testBucket is created on the server if necessary. Tests use random prefixes.
const testBucket = "palisade-test"

// serverStore returns an empty store on the server named by PALISADE_S3.
func serverStore(t *testing.T) *Store {
	endpoint := os.Getenv("PALISADE_S3")
	if endpoint == "" {
		t.Skip("set PALISADE_S3 to an S3 endpoint URL, and AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to its credentials")
	}
	cfg, err := config.LoadDefaultConfig(t.Context(), config.WithDefaultRegion("us-east-1"), config.WithBaseEndpoint(endpoint))
	require.NoError(t, err)
	client := s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = true })
	if _, err := client.HeadBucket(t.Context(), &s3.HeadBucketInput{Bucket: aws.String(testBucket)}); err != nil {
		_, err = client.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: aws.String(testBucket)})
		require.NoError(t, err)
	}
	return newStore(t, client, testBucket, rand.Text())
}

// withOptions returns a store for the same objects with a modified client.
func withOptions(t *testing.T, s *Store, option func(*s3.Options)) *Store {
	return newStore(t, s3.New(s.client.Options(), option), s.bucket, s.prefix)
}

func newGuard(t *testing.T, store *Store) *objectfence.Guard {
	g, err := objectfence.New(objectfence.Config{Store: store})
	require.NoError(t, err)
	return g
}

func TestServer_StoreConformance(t *testing.T) {
	t.Parallel() // SeaweedFS delays each contended write by a second
	storetest.Run(t, func(t *testing.T) objectfence.Store { return serverStore(t) })
}

func TestServer_GuardConformance(t *testing.T) {
	serverStore(t) // skip the whole suite without a server
	t.Parallel()
	fencetest.Run(t, fencetest.Options{
		Steps:  fencetest.MinSteps,
		Reopen: func(t *testing.T, g fencetest.Guard) fencetest.Guard { return newListGuard(t, g.(*listGuard).store) },
	}, func(t *testing.T) fencetest.Guard { return newListGuard(t, serverStore(t)) })
}

// listGuard implements fencetest.Guard with one entry per line. Calls alternate
// between two guards, so that concurrent writes race at the server.
type listGuard struct {
	store  *Store
	guards [2]*objectfence.Guard
	calls  atomic.Uint32
}

func newListGuard(t *testing.T, store *Store) *listGuard {
	return &listGuard{store: store, guards: [2]*objectfence.Guard{newGuard(t, store), newGuard(t, store)}}
}

func (g *listGuard) next() *objectfence.Guard { return g.guards[g.calls.Add(1)%2] }

func (g *listGuard) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.next().Do(ctx, w, add(entry))
}

func (g *listGuard) Accept(ctx context.Context, w token.Write) error {
	return g.next().Accept(ctx, w)
}

func (g *listGuard) Highest(ctx context.Context, resource string) (token.Token, error) {
	return g.next().Highest(ctx, resource)
}

func (g *listGuard) Entries(ctx context.Context, resource string) ([]string, error) {
	content, err := g.next().Current(ctx, resource)
	return lines(content.Body), err
}

func (g *listGuard) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) ([]string, error) {
	content, err := g.next().Read(ctx, token.Write{Resource: resource, Token: t})
	if err == nil {
		checked()
	}
	return lines(content.Body), err
}

func add(entry string) func(context.Context, []byte) (objectfence.Update, error) {
	return func(_ context.Context, old []byte) (objectfence.Update, error) {
		if strings.HasPrefix(entry, "fail") {
			return objectfence.Update{}, errors.New(entry)
		}
		list := append(lines(old), entry)
		return objectfence.Update{Body: []byte(strings.Join(list, "\n")), Value: []byte(strconv.Itoa(len(list)))}, nil
	}
}

func lines(body []byte) []string {
	if len(body) == 0 {
		return nil
	}
	return strings.Split(string(body), "\n")
}

func TestServer_MisconfigurationIsAnError(t *testing.T) {
	ctx := t.Context()
	good := serverStore(t)
	valid, err := good.client.Options().Credentials.Retrieve(ctx)
	require.NoError(t, err)
	as := func(provider aws.CredentialsProvider) *Store {
		// A shared signer caches keys by access key ID, and would sign with the valid secret.
		return withOptions(t, good, func(o *s3.Options) { o.Credentials, o.HTTPSignerV4, o.AuthSchemes = provider, v4.NewSigner(), nil })
	}
	for code, store := range map[string]*Store{
		"NoSuchBucket":          newStore(t, good.client, "palisade-mistyped", ""),
		"AccessDenied":          as(aws.AnonymousCredentials{}),
		"InvalidAccessKeyId":    as(credentials.NewStaticCredentialsProvider("unknown", "wrong", "")),
		"SignatureDoesNotMatch": as(credentials.NewStaticCredentialsProvider(valid.AccessKeyID, "wrong", "")),
	} {
		t.Run(code, func(t *testing.T) {
			g := newGuard(t, store)
			checkErr := objectfence.Check(ctx, store)
			_, putErr := g.Put(ctx, token.Write{Resource: "r", Token: 5}, strings.NewReader("x"))
			_, currentErr := g.Current(ctx, "r")
			_, openErr := g.Open(ctx, "r")
			_, deleteErr := g.DeleteUnreferenced(ctx, "r")
			for _, err := range []error{checkErr, putErr, currentErr, openErr, deleteErr} {
				require.Equal(t, code, errorCode(err), "%v", err)
				require.NotErrorIs(t, err, objectfence.ErrNotFound)
			}
			if store.bucket == good.bucket {
				_, err := store.PutIf(ctx, "a", []byte("x"), objectfence.Absent)
				require.ErrorIs(t, err, objectfence.ErrRejected)
			}
		})
	}
}

type httpClientFunc func(*http.Request) (*http.Response, error)

func (f httpClientFunc) Do(r *http.Request) (*http.Response, error) { return f(r) }

func TestServer_LostResponse(t *testing.T) {
	store := serverStore(t)
	lossy := withOptions(t, store, func(o *s3.Options) {
		next := o.HTTPClient
		o.HTTPClient = httpClientFunc(func(r *http.Request) (*http.Response, error) {
			response, err := next.Do(r)
			if err == nil && r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, ".pointer") {
				return nil, errors.Join(errors.New("connection reset"), response.Body.Close())
			}
			return response, err
		})
	})
	g := newListGuard(t, lossy)
	for _, entry := range []string{"first", "second"} {
		_, err := g.Append(t.Context(), token.Write{Resource: "r", Token: 5}, entry)
		require.NoError(t, err)
	}
	entries, err := g.Entries(t.Context(), "r")
	require.NoError(t, err)
	require.Equal(t, []string{"first", "second"}, entries)
}

// observedReader returns zeros and calls observe before each read.
type observedReader struct {
	offset  int
	observe func(offset int)
}

func (r *observedReader) Read(p []byte) (int, error) {
	r.observe(r.offset)
	clear(p)
	r.offset += len(p)
	return len(p), nil
}

func TestServer_LargeContent(t *testing.T) {
	const size = 200<<20 + 1
	g := newGuard(t, serverStore(t))
	var last runtime.MemStats
	body := &observedReader{observe: func(offset int) {
		if offset > size*9/10 {
			runtime.GC()
			runtime.ReadMemStats(&last)
		}
	}}
	_, err := g.Put(t.Context(), token.Write{Resource: "r", Token: 5}, io.LimitReader(body, size))
	require.NoError(t, err)
	t.Logf("live heap near the end of the upload: %d MiB", last.HeapAlloc>>20)
	require.Less(t, last.HeapAlloc, uint64(size/2))
	r, err := g.Open(t.Context(), "r")
	require.NoError(t, err)
	defer r.Close()
	n, err := io.Copy(io.Discard, r)
	require.NoError(t, err)
	require.EqualValues(t, size, n)
}

func TestServer_CanceledUploadIsAborted(t *testing.T) {
	store := serverStore(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := store.Upload(ctx, "a", &observedReader{observe: func(offset int) {
		if offset > 20<<20 {
			cancel()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	requireNoUploads(t, store)
}

// requireNoUploads checks that the server keeps the parts of no multipart upload of store.
func requireNoUploads(t *testing.T, store *Store) {
	t.Helper()
	out, err := store.client.ListMultipartUploads(t.Context(), &s3.ListMultipartUploadsInput{Bucket: &store.bucket, Prefix: &store.prefix})
	require.NoError(t, err)
	require.Empty(t, out.Uploads)
}

func TestServer_UncompletedUploadKeepsOldContent(t *testing.T) {
	const multipartBytes = 16 << 20
	ctx := t.Context()
	store := serverStore(t)
	failing := withOptions(t, store, func(o *s3.Options) {
		next := o.HTTPClient
		o.HTTPClient = httpClientFunc(func(r *http.Request) (*http.Response, error) {
			isCompletion := r.Method == http.MethodPost && r.URL.Query().Has("uploadId")
			if isCompletion {
				return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(xml.Header))}, nil
			}
			return next.Do(r)
		})
	})
	g := newGuard(t, store)
	_, err := g.Put(ctx, token.Write{Resource: "r", Token: 5}, strings.NewReader("old"))
	require.NoError(t, err)

	w := token.Write{Resource: "r", Token: 6, IdempotencyKey: "new"}
	large := bytes.Repeat([]byte("n"), multipartBytes)
	_, err = newGuard(t, failing).Put(ctx, w, bytes.NewReader(large))
	require.ErrorContains(t, err, "not confirmed")
	requireNoUploads(t, store)
	_, err = g.DeleteUnreferenced(ctx, "r")
	require.NoError(t, err)
	content, err := g.Current(ctx, "r")
	require.NoError(t, err)
	require.Equal(t, "old", string(content.Body))

	receipt, err := g.Put(ctx, w, bytes.NewReader(large))
	require.NoError(t, err)
	require.False(t, receipt.Replayed)
	content, err = g.Current(ctx, "r")
	require.NoError(t, err)
	require.True(t, bytes.Equal(large, content.Body))
}

func TestServer_DeleteUnreferencedReadsAllPages(t *testing.T) {
	const old, pageSize = 7, 3
	ctx := t.Context()
	limit := middleware.InitializeMiddlewareFunc("limit", func(
		ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler,
	) (middleware.InitializeOutput, middleware.Metadata, error) {
		if list, ok := in.Parameters.(*s3.ListObjectsV2Input); ok {
			list.MaxKeys = aws.Int32(pageSize)
		}
		return next.HandleInitialize(ctx, in)
	})
	store := withOptions(t, serverStore(t), s3.WithAPIOptions(func(stack *middleware.Stack) error {
		return stack.Initialize.Add(limit, middleware.Before)
	}))
	for n := range old {
		require.NoError(t, store.Upload(ctx, objectfence.VersionPrefix("r")+objectfence.Name(strconv.Itoa(n)), strings.NewReader("")))
	}
	g := newGuard(t, store)
	_, err := g.Put(ctx, token.Write{Resource: "r", Token: 5}, strings.NewReader("current"))
	require.NoError(t, err)
	deleted, err := g.DeleteUnreferenced(ctx, "r")
	require.NoError(t, err)
	require.Equal(t, old, deleted)
	content, err := g.Current(ctx, "r")
	require.NoError(t, err)
	require.Equal(t, "current", string(content.Body))
}
