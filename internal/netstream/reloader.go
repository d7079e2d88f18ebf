package netstream

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/internal/textfile"
	"github.com/palisade-go/palisade/transport"
)

const (
	// reloadInterval is the longest time between checks for new credentials. It takes two checks to
	// close a stream after its CA is removed, and that must happen within a minute.
	reloadInterval = 15 * time.Second

	readTimeout    = 30 * time.Second       // limit for a call of a Source, or for reading the files
	sourceInterval = time.Second            // minimum time between calls of a Source
	sourceWait     = 100 * time.Millisecond // how long after the start of such a call handshakes wait for it
	filesWait      = time.Second            // the same for files; only a faulty file system needs as long

	// Limits for calls of a Mapper or a private key.
	handshakeCallTimeout = 2 * time.Second
	maxGuardedCalls      = 256

	// mtimeGranularity is the coarsest expected resolution of file timestamps. A file
	// modified less than this long ago may change again without a new timestamp.
	mtimeGranularity = 2 * time.Second
)

// A reloader keeps a process's credentials current and tracks their expiry. If new
// credentials are invalid, for example midway through a rotation, it keeps the previous
// ones. It is safe for concurrent use.
type reloader struct {
	cfg    transport.TLS
	self   transport.Identity
	logger *slog.Logger
	ctx    context.Context // for reloads
	cancel context.CancelFunc

	// Each kind of call has its own guard. If they shared one, a key store that hangs would fill
	// it. The Mapper could then not be asked, so a denied peer would keep its stream, and a new
	// certificate could not be loaded.
	reads        guard
	signerCalls  guard
	mapperCalls  guard
	recheckCalls guard // of the Mapper for open streams, which must not prevent new ones

	current atomic.Pointer[credentials]
	// checked is when the last finished check for new credentials began. It is stored after the
	// result of that check, and is never nil.
	checked atomic.Pointer[time.Time]

	mu          sync.Mutex
	fetched     time.Time     // start of the last check for new credentials
	fetching    chan struct{} // non-nil during that check, and then closed
	lastErr     string        // last load error, to avoid logging it repeatedly
	nextWarning time.Time
}

// loadCredentials loads the credentials of cfg, which must not be [transport.Insecure], and checks
// that they identify self. It blocks until they are read, ctx is done or 30 seconds have passed.
// The logger receives reload results and expiry warnings, and may be nil.
func loadCredentials(ctx context.Context, cfg transport.TLS, self transport.Identity, logger *slog.Logger) (*reloader, error) {
	if _, err := self.URI(); err != nil {
		return nil, err
	}
	r := newReloader(cfg, self, logger)
	first, err := r.read(ctx)
	if err == nil {
		err = r.checkSelf(ctx, first)
	}
	if err == nil {
		r.cfg, err = withAbsolutePaths(cfg) // last, so that the errors above quote the caller's paths
	}
	if err != nil {
		return nil, fmt.Errorf("transport: TLS: %w", err)
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	now := time.Now()
	r.fetched = now
	r.checked.Store(&now)
	r.useLocked(first)
	return r, nil
}

func newReloader(cfg transport.TLS, self transport.Identity, logger *slog.Logger) *reloader {
	return &reloader{
		cfg:          cfg,
		self:         self,
		logger:       cmp.Or(logger, slog.New(slog.DiscardHandler)),
		reads:        make(guard, 1),
		signerCalls:  make(guard, maxGuardedCalls),
		mapperCalls:  make(guard, maxGuardedCalls),
		recheckCalls: make(guard, maxGuardedCalls),
	}
}

func (r *reloader) expiry() transport.Expiry { return r.current.Load().expiry }

// run checks for new credentials and logs expiry warnings until ctx is done, which also
// ends reloading. It checks every reloadInterval, and up to once a second for
// short-lived certificates.
func (r *reloader) run(ctx context.Context) {
	context.AfterFunc(ctx, r.cancel)
	for {
		interval := min(max(noticePeriod(r.expiry())/10, sourceInterval), reloadInterval)
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
		}
		r.get(ctx)
		r.mu.Lock()
		r.warnLocked()
		r.mu.Unlock()
	}
}

func noticePeriod(e transport.Expiry) time.Duration { return e.Certificate.Sub(e.RotateBy) }

// get checks for new credentials and returns the most recent valid ones. The check runs in the
// background, because both a Source and a file system can block forever, and get waits only
// briefly.
func (r *reloader) get(ctx context.Context) *credentials {
	// A check that was already running may have read a file just before it changed. The next one
	// begins after this call, whoever starts it.
	if joined := r.awaitCheck(ctx); joined {
		r.awaitCheck(ctx)
	}
	return r.current.Load()
}

// pacing returns the minimum time between checks, and how long after its start a check is awaited.
func (r *reloader) pacing() (interval, wait time.Duration) {
	if r.cfg.Source != nil {
		return sourceInterval, sourceWait
	}
	return 0, filesWait
}

// awaitCheck waits for the running check, or for a new one if that is due. It reports whether the
// check was already running.
func (r *reloader) awaitCheck(ctx context.Context) (joined bool) {
	done, deadline, joined := r.fetch()
	if done != nil {
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(time.Until(deadline)):
		}
	}
	return joined
}

// fetch starts a check if one is due. If one is in progress, it returns a channel that is closed
// when it ends, and the time until which to wait for that.
func (r *reloader) fetch() (done <-chan struct{}, deadline time.Time, joined bool) {
	interval, wait := r.pacing()
	r.mu.Lock()
	defer r.mu.Unlock()
	joined = r.fetching != nil
	if !joined && time.Since(r.fetched) >= interval && r.ctx.Err() == nil {
		now := time.Now()
		r.fetching = make(chan struct{})
		r.fetched = now
		go func() {
			next, err := r.readChanged()
			r.mu.Lock()
			defer r.mu.Unlock()
			r.updateLocked(next, err)
			r.checked.Store(&now)
			close(r.fetching)
			r.fetching = nil
		}()
	}
	return r.fetching, r.fetched.Add(wait), joined
}

func sameFile(a, b fs.FileInfo) bool {
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// readChanged reads the credentials and, if they have changed, checks that they may replace the
// current ones. Each call reads rejected credentials again, so they are used once they are valid.
func (r *reloader) readChanged() (*credentials, error) {
	current := r.current.Load()
	next, err := r.read(r.ctx)
	if err != nil || next.equal(current) {
		return next, err
	}
	if err := r.checkSelf(r.ctx, next); err != nil {
		return nil, err
	}
	return next, current.checkReplacement(next, r.usages())
}

// usages returns the extended key usages that the certificate of this process needs.
func (r *reloader) usages() []x509.ExtKeyUsage {
	if r.self.Node == 0 {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}
}

// updateLocked applies the result of readChanged.
func (r *reloader) updateLocked(next *credentials, err error) {
	if err != nil {
		if text := err.Error(); text != r.lastErr && r.ctx.Err() == nil {
			r.lastErr = text
			r.logger.Warn("transport: failed to reload TLS credentials; keeping the previous ones", "err", err)
		}
		return
	}
	r.lastErr = ""
	if next.equal(r.current.Load()) {
		r.current.Store(next) // it may have new timestamps, or a new crypto.Signer for the same key
		return
	}
	r.logger.Info("transport: reloaded TLS credentials", "expires", next.expiry.Certificate)
	r.useLocked(next)
}

// useLocked installs c. It only warns about problems that peers will detect, because
// the local clock may be wrong.
func (r *reloader) useLocked(c *credentials) {
	r.current.Store(c)
	r.nextWarning = time.Time{}
	r.warnLocked()
	if err := c.checkUsages(r.usages()); err != nil {
		r.logger.Warn("transport: peers will reject the certificate", "err", err)
	}
}

// warnLocked logs a warning if rotation is overdue, and repeats it at least daily.
func (r *reloader) warnLocked() {
	now := time.Now()
	c := r.current.Load()
	message := "transport: certificate or CA expires soon; rotate it"
	switch {
	case now.Before(r.nextWarning):
		return
	case now.Before(c.pair.Leaf.NotBefore) || now.After(c.expiry.Certificate):
		message = "transport: certificate is expired or not yet valid; peers will reject it"
	case now.Before(c.expiry.RotateBy):
		return
	}
	r.nextWarning = now.Add(min(max(noticePeriod(c.expiry)/4, time.Minute), 24*time.Hour))
	if expires := c.expiry.Certificate; !now.After(expires) && expires.Before(r.nextWarning) {
		r.nextWarning = expires // the message changes then
	}
	r.logger.Warn(message, "notBefore", c.pair.Leaf.NotBefore, "expires", c.expiry.Certificate, "rootsExpire", c.expiry.Roots)
}

// read returns the credentials in the files or the Source.
func (r *reloader) read(ctx context.Context) (*credentials, error) {
	if err := r.cfg.Validate(); err != nil {
		return nil, err
	}
	if r.cfg.Source == nil {
		c, err := call(ctx, r.reads, readTimeout, r.readFiles)
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("cannot read CAFile, CertFile and KeyFile; check their file system: %w", err)
		}
		return c, err
	}
	c, err := call(ctx, r.reads, readTimeout, r.readSource)
	if err != nil {
		return nil, fmt.Errorf("cannot use Source: %w", err)
	}
	return c, nil
}

func (r *reloader) readSource(ctx context.Context) (*credentials, error) {
	c, err := r.cfg.Source.Credentials(ctx)
	if err != nil {
		return nil, err
	}
	return newCredentials(c)
}

// readFiles reads the three files, or returns the current credentials if they cannot have changed.
func (r *reloader) readFiles(context.Context) (*credentials, error) {
	// Stat before reading, so the next call detects a change between the two.
	var files []fs.FileInfo
	for _, path := range filePaths(r.cfg) {
		if info, err := os.Stat(path); err == nil { // readLimited reports a missing file
			files = append(files, info)
		}
	}
	current := r.current.Load()
	if current != nil && current.files != nil && slices.EqualFunc(current.files, files, sameFile) {
		return current, nil
	}
	recent := slices.ContainsFunc(files, func(file fs.FileInfo) bool {
		return time.Since(file.ModTime()) < mtimeGranularity
	})
	var texts [][]byte
	for _, path := range filePaths(r.cfg) {
		text, err := readLimited(path)
		if err != nil {
			return nil, err
		}
		texts = append(texts, text)
	}
	parsed, err := transport.ParseCredentials(texts[0], texts[1], texts[2])
	if err != nil {
		return nil, err
	}
	c, err := newCredentials(parsed)
	if err == nil && !recent {
		c.files = files
	}
	return c, err
}

// openFile is replaced by tests.
var openFile = os.Open

// readLimited reads a file of at most textfile.MaxBytes.
func readLimited(path string) ([]byte, error) {
	file, err := openFile(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return textfile.ReadAll(file)
}

// checkSelf checks that c identifies the local process.
func (r *reloader) checkSelf(ctx context.Context, c *credentials) error {
	chains, err := r.localChains(c)
	if err != nil {
		return certificateError(r.cfg, err)
	}
	certifies, err := r.identify(ctx, r.mapperCalls, chains)
	if err != nil {
		return certificateError(r.cfg, err)
	}
	return certificateError(r.cfg, certifies(r.self))
}

// localChains returns the argument of the Mapper for the local certificate. The
// application's Mapper only sees verified chains. The built-in mappings only read names,
// so they allow a process not to trust its own issuer.
func (r *reloader) localChains(c *credentials) ([][]*x509.Certificate, error) {
	if !hasCustomMapper(r.cfg) {
		return [][]*x509.Certificate{c.chain}, nil
	}
	if err := c.checkValidity(); err != nil {
		return nil, err // the text of verify's error would change every second, and be logged each time
	}
	return c.verify(c.chain, x509.ExtKeyUsageAny)
}

// identify maps a certificate, and returns a function that checks a claimed identity against it.
// It fails only if the Mapper timed out, which is not a reason to reject the certificate.
func (r *reloader) identify(ctx context.Context, g guard, chains [][]*x509.Certificate) (func(claimed transport.Identity) error, error) {
	if r.cfg.Mapper == nil {
		leaf := chains[0][0]
		return func(claimed transport.Identity) error {
			if _, err := claimed.URI(); err != nil {
				return err
			}
			return checkURI(leaf, claimed)
		}, nil
	}
	id, err := r.callMapper(ctx, g, chains)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, err
	}
	return func(claimed transport.Identity) error {
		if err != nil {
			return err
		}
		return checkMapped(id, claimed)
	}, nil
}

// callMapper calls the Mapper through g, and validates its result.
func (r *reloader) callMapper(ctx context.Context, g guard, chains [][]*x509.Certificate) (transport.Identity, error) {
	id, err := call(ctx, g, handshakeCallTimeout, func(context.Context) (transport.Identity, error) {
		return r.cfg.Mapper.Identify(chains)
	})
	if err == nil {
		err = checkCertified(id)
	}
	if err != nil {
		return transport.Identity{}, fmt.Errorf("%w: %w", ErrMapping, err)
	}
	return id, nil
}
