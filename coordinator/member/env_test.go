package member

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// These tests also cover coordinator.ClientConfigFromEnv, which shares the variables and the
// parser.

// Valid environments, in the form that setEnv takes.
const (
	memberEnv = "DIR=data|STORAGE=persistent|CLUSTER=billing|SEEDS=a:1,b:1,c:1|CACERT=ca.pem|CERT=member.pem|KEY=member.key"
	podEnv    = "DIR=data|STORAGE=ephemeral|CLUSTER=billing|SEEDS=locks:7400|INSECURE=true"
	clientEnv = "ENDPOINTS=a:1|CACERT=ca.pem|CERT=client-worker.pem|KEY=client-worker.key"
	noFiles   = "CACERT=|CERT=|KEY="
)

// setEnv replaces all variables that have the prefix. Each list has the form "A=1|B=2", without the
// prefix. It returns the output of the default logger.
func setEnv(t *testing.T, lists ...string) *testutil.Buffer {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(strings.ToUpper(name), setting.Prefix) {
			t.Setenv(name, "") // restores it later
			require.NoError(t, os.Unsetenv(name))
		}
	}
	for entry := range strings.SplitSeq(strings.Join(lists, "|"), "|") {
		if name, value, found := strings.Cut(entry, "="); found {
			t.Setenv(setting.Prefix+name, value)
		}
	}
	var log testutil.Buffer
	testutil.SetDefaultLogger(t, slog.New(slog.NewTextHandler(&log, nil)))
	return &log
}

func setHostname(t *testing.T, name string) {
	hostname = func() (string, error) { return name, nil }
	t.Cleanup(func() { hostname = os.Hostname })
}

// useCertificates changes to a directory with the files that the environments above name.
func useCertificates(t *testing.T) {
	t.Chdir(t.TempDir())
	_, err := certs.Ensure(".", certs.Request{Cluster: "billing", Member: true, Clients: []string{"worker"}})
	require.NoError(t, err)
}

// dataFields returns the fields of a configuration by path, except for those that hold code.
func dataFields(prefix string, v reflect.Value, fields map[string]reflect.Value) map[string]reflect.Value {
	for i := range v.NumField() {
		field := v.Type().Field(i)
		path := prefix + field.Name
		switch {
		case !field.IsExported(), slices.Contains([]string{"Logger", "Observers", "TLS.Source"}, path):
		case field.Type.Kind() == reflect.Struct:
			dataFields(path+".", v.Field(i), fields)
		default:
			fields[path] = v.Field(i)
		}
	}
	return fields
}

func fieldsOf(cfg any) map[string]reflect.Value {
	return dataFields("", reflect.ValueOf(cfg), map[string]reflect.Value{})
}

// A new field fails this test until it has a variable that sets it.
func TestConfigFromEnv_SetsEveryField(t *testing.T) {
	useCertificates(t)
	const all = "TTL=20s|MAX_KEYS=2|MAX_WAITERS=3|MAX_REQUESTS=4|REPLACE_AFTER=1m|SIZE=3|LISTEN=:9|ADVERTISE=x:9|ZONE=z|GROUPS=6|REPLICAS=3|" +
		"MAX_TTL=2m|ELECTION_TIMEOUT=2s|MAX_CLIENT_CONNECTIONS=7|MAX_CLIENT_SESSIONS=8|MAX_CLIENT_BYTES=9Mi|MAX_CLIENT_WATCHES=10|POLICY_FILE=p.json|" +
		"NAME=worker|INSTANCE=i|ENDPOINTS=a:1,b:1|DIR=data|SEEDS=a:1,b:1,c:1"
	limits := coordinator.Limits{MaxKeys: 2, MaxWaiters: 3, MaxRequests: 4}

	log := setEnv(t, memberEnv, all)
	member, err := ConfigFromEnv()
	require.NoError(t, err)
	require.Equal(t, Config{
		Dir: "data", Storage: Persistent, Cluster: "billing", Seeds: []string{"a:1", "b:1", "c:1"}, Name: "worker", ReplaceAfter: time.Minute,
		TLS: certs.Files(".", transport.Identity{Member: true}), Listen: ":9", Groups: 6, Replicas: 3, Zone: "z",
		Size: 3, Advertise: "x:9", MaxTTL: 2 * time.Minute, TTL: 20 * time.Second, ElectionTimeout: 2 * time.Second, Limits: limits,
		ClientLimits: ClientLimits{MaxConnections: 7, MaxSessions: 8, MaxBytes: 9 << 20, MaxWatches: 10}, PolicyFile: "p.json", Logger: slog.Default(),
	}, member)
	require.Empty(t, log.String())

	setEnv(t, clientEnv, all)
	client, err := coordinator.ClientConfigFromEnv()
	require.NoError(t, err)
	require.Equal(t, coordinator.ClientConfig{
		Cluster: "billing", Seeds: []string{"a:1", "b:1"}, TLS: certs.Files(".", transport.Identity{Client: "worker"}),
		Name: "worker", Instance: "i", TTL: 20 * time.Second, Limits: limits, Logger: slog.Default(),
	}, client)

	for _, cfg := range []any{member, client} {
		for path, value := range fieldsOf(cfg) {
			require.True(t, slices.ContainsFunc(setting.All, func(s setting.Setting) bool { return s.Field == path }), "%s has no variable", path)
			if path != "TLS.Mapper" && path != "Development" { // these have their own tests
				require.False(t, value.IsZero(), "%T.%s is not set", cfg, path)
			}
		}
	}
}

func TestConfigFromEnv_NameRules(t *testing.T) {
	t.Chdir(t.TempDir())
	ca := tlstest.NewCA(t)
	for name, tt := range map[string]struct {
		rules          string
		member, client tlstest.CertSpec
	}{
		"DNS": {
			"MEMBER_NAMES=db.test, node-{name}.test|CLIENT_NAMES={name}.apps.test|ADMIN_NAMES={name}.ops.test",
			tlstest.CertSpec{DNSNames: []string{"node-1.test"}}, tlstest.CertSpec{DNSNames: []string{"alice.ops.test"}},
		},
		"SPIFFE": {
			"MEMBER_NAMES=spiffe://test/locks|CLIENT_NAMES=spiffe://test/apps/{name}",
			tlstest.CertSpec{URIs: []string{"spiffe://test/locks"}}, tlstest.CertSpec{URIs: []string{"spiffe://test/apps/worker"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			files := func(spec tlstest.CertSpec) string {
				tls := ca.Issue(t, t.TempDir(), spec)
				return fmt.Sprintf("CACERT=%s|CERT=%s|KEY=%s", tls.CAFile, tls.CertFile, tls.KeyFile)
			}
			setEnv(t, memberEnv, tt.rules, files(tt.member))
			member, err := ConfigFromEnv()
			require.NoError(t, err)
			require.NotNil(t, member.TLS.Mapper)

			setEnv(t, clientEnv, "CLUSTER=billing", tt.rules, files(tt.client))
			client, err := coordinator.ClientConfigFromEnv()
			require.NoError(t, err)
			require.NotNil(t, client.TLS.Mapper)
		})
	}
}

func TestConfigFromEnv_IgnoresWhiteSpaceAndEmptyValues(t *testing.T) {
	setEnv(t, "DIR= data\n|STORAGE=persistent |CLUSTER=c\r\n|SEEDS= a:1 ,\n[::1]:1\r\nc:1,|INSECURE=true\n|CERT= |GROUPS=|MAX_CLIENT_BYTES=2 GiB|REPLICAS=0")
	cfg, err := ConfigFromEnv()
	require.NoError(t, err)
	require.Equal(t, Config{
		Dir: "data", Storage: Persistent, Cluster: "c", Seeds: []string{"a:1", "[::1]:1", "c:1"},
		TLS: transport.Insecure, ClientLimits: ClientLimits{MaxBytes: 2 << 30}, Logger: slog.Default(),
	}, cfg)
}

func TestConfigFromEnv_Seeds(t *testing.T) {
	setHostname(t, "app-5d9c7b-x2x4z.example.com")
	setEnv(t, podEnv)
	cfg, err := ConfigFromEnv()
	require.NoError(t, err)
	complete := cfg.withDefaults()
	require.Equal(t, "app-5d9c7b-x2x4z", complete.Name)
	require.Equal(t, ":7400", complete.Listen)
	require.Empty(t, complete.Advertise)

	setEnv(t, podEnv, "LISTEN=[10.0.0.1]:2")
	cfg, err = ConfigFromEnv()
	require.NoError(t, err)
	require.Equal(t, "10.0.0.1:2", cfg.withDefaults().Advertise)
}

// requireProblems checks that err has exactly one line for each pattern, in which $ stands for the
// prefix.
func requireProblems(t *testing.T, err error, patterns string) {
	t.Helper()
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	t.Log(err)
	want := strings.Split(patterns, "|")
	require.Len(t, strings.Split(err.Error(), "\n"), len(want))
	for _, pattern := range want {
		require.Regexp(t, strings.ReplaceAll(pattern, "$", setting.Prefix), err.Error())
	}
	require.NotContains(t, err.Error(), "secret")
}

func TestConfigFromEnv_RefusesCommentsAndQuotes(t *testing.T) {
	useCertificates(t)
	const others = "TTL=20s|SIZE=3|ZONE=z|NAME=n|LISTEN=:9|POLICY_FILE=p.json|MAX_CLIENT_BYTES=9Mi|DEVELOPMENT=false"
	for entry := range strings.SplitSeq(memberEnv+"|"+others, "|") {
		name, value, _ := strings.Cut(entry, "=")
		for format, want := range map[string]string{
			"%s   # a note": "a comment",
			"%s\t#note":     "a comment",
			`"%s"`:          "quotes",
			"'%s' # a note": "a comment and quotes",
		} {
			setEnv(t, memberEnv, name+"="+fmt.Sprintf(format, value))
			_, err := ConfigFromEnv()
			requireProblems(t, err, "$"+name+" .*"+want)
			require.NotContains(t, err.Error(), "move it")
		}
	}
}

func TestConfigFromEnv_MisnamedDirectoryExists(t *testing.T) {
	t.Chdir(t.TempDir())
	const dir = "data   # the volume"
	require.NoError(t, os.Mkdir(dir, 0o700))
	setEnv(t, podEnv, "DIR="+dir)
	_, err := OpenOrConnect(t.Context())
	requireProblems(t, err, "$DIR .* a comment .* move it to the intended path first")
}

func TestConfigFromEnv_AcceptsNumberSignInPaths(t *testing.T) {
	useCertificates(t)
	require.NoError(t, os.Rename("ca.pem", "ca #2.pem"))
	setEnv(t, memberEnv, "DIR=data#2|CACERT=ca #2.pem", `LOCK_KEY="order #2"`)
	cfg, err := ConfigFromEnv()
	require.NoError(t, err)
	require.Equal(t, "data#2", cfg.Dir)
	require.Equal(t, "ca #2.pem", cfg.TLS.CAFile)
}

func TestConfigFromEnv_OmitsMostOfLongValue(t *testing.T) {
	useCertificates(t)
	long := strings.Repeat("x-", 60_000)
	for _, s := range setting.All {
		name := strings.TrimPrefix(s.Variable, setting.Prefix)
		setEnv(t, memberEnv, name+"="+long)
		_, memberErr := ConfigFromEnv()
		setEnv(t, clientEnv, name+"="+long)
		_, clientErr := coordinator.ClientConfigFromEnv()
		assert.Less(t, len(fmt.Sprint(memberErr)), 1000, name)
		assert.Less(t, len(fmt.Sprint(clientErr)), 1000, name)
	}
}

func TestConfigFromEnv_Errors(t *testing.T) {
	useCertificates(t)
	for base, cases := range map[string]map[string]string{
		"DIR=d": {
			"":         "$SEEDS is missing.* $SIZE to 1",
			"SEED=a:1": "$SEED is not a setting|$SEEDS is missing",
			"SIZE=3":   "$SEEDS is missing",
		},
		"DEVELOPMENT=true": {
			"DIR=d":             "$DEVELOPMENT and $DIR",
			"STORAGE=ephemeral": "$DEVELOPMENT and $STORAGE",
			"SIZE=3":            "$DEVELOPMENT and $SIZE",
			"SEEDS=a:1":         "$DEVELOPMENT and $SEEDS",
			"LISTEN=:1":         "$DEVELOPMENT and $LISTEN",
			"ADVERTISE=a:1":     "$DEVELOPMENT and $ADVERTISE",
			"ENDPOINTS=a:1":     "$DEVELOPMENT and $ENDPOINTS",
			memberEnv:           "$DEVELOPMENT and $DIR|and $STORAGE|and $SEEDS|and $CACERT|and $CERT|and $KEY",
		},
		"SIZE=1": {
			"":                    "$DIR is missing",
			"DIR=ca.pem":          "$DIR .* is a file",
			"DIR=ca.pem/d":        "$DIR: .*ca.pem",
			`DIR="/data"`:         "$DIR .* no shell",
			"DIR=~/data":          "$DIR .* no shell",
			"DIR=/data/$(POD)":    "$DIR .* no shell",
			"DIR=/data/$HOSTNAME": "$DIR .* no shell",
			"DIR=$HOME/data":      "$DIR .* no shell",
			"DIR=d|REPLICAS=3":    "$SEEDS is missing.* $REPLICAS",
			"DIR=d|ENDPOINTS=a:1": "$SEEDS is missing.* $ENDPOINTS",
			"DIR=d|INSECURE=true": "$SEEDS is missing.* $INSECURE",
			"DIR=d|LISTEN=:1":     "$SEEDS is missing.* $LISTEN",
			"DIR=d|CERT=c":        "$SEEDS is missing.* $CERT",
			"DIR=d|INSECURE=yes":  "$INSECURE .* true or false",
		},
		memberEnv: {
			"CLUSTER=":                       "$CLUSTER is missing",
			"CLUSTER=a b":                    "$CLUSTER: .* not valid",
			"CLUSTER=other":                  "$CERT: .* check $CLUSTER",
			"SEEDS=a,b:0,c:1":                `$SEEDS\[0\].* host:port|$SEEDS\[1\].* 65535`,
			"SEEDS=a:1,$(B):1,::1:1":         `$SEEDS\[1\].* neither|$SEEDS\[2\].* colons`,
			"ADVERTISE=:7400":                "$ADVERTISE: address",
			"LISTEN=7400":                    "$LISTEN.* host:port",
			"ZONE=a b":                       "$ZONE is",
			"GROUPS=33":                      "$GROUPS is 33: must be 1 to 32",
			"GROUPS=0":                       "$GROUPS .* unset it",
			"REPLICAS=2":                     "$REPLICAS is 2",
			"MAX_TTL=60|TTL=2m":              "$MAX_TTL .* with a unit",
			"MAX_TTL=25h":                    "$MAX_TTL is 25h",
			"MAX_TTL=10s":                    "$TTL is 15s.* $MAX_TTL",
			"ELECTION_TIMEOUT=5s":            "$TTL is 15s.* $ELECTION_TIMEOUT",
			"ELECTION_TIMEOUT=120ms":         "$ELECTION_TIMEOUT is 120ms",
			"MAX_CLIENT_BYTES=1GB":           "$MAX_CLIENT_BYTES .* GiB",
			"MAX_CLIENT_BYTES=17179869185Gi": "$MAX_CLIENT_BYTES .* GiB",
			"MAX_CLIENT_BYTES=512":           "$MAX_CLIENT_BYTES .* GiB",
			"MAX_CLIENT_WATCHES=-1":          "$MAX_CLIENT_WATCHES is -1",
			noFiles:                          "set $CACERT, $CERT and $KEY, or set $INSECURE",
			noFiles + "|INSECURE=yes":        "$INSECURE .* true or false",
			"INSECURE=true":                  "$INSECURE cannot be combined with $CACERT, $CERT, $KEY",
			"KEY=" + os.DevNull:              "$KEY: .* not a regular file",
			"KEY=":                           "$KEY is missing",
			"CACERT=absent|CERT=.":           "$CACERT: open absent|$CERT: . is not a regular file",
			"CACERT=member.key":              "$CACERT: unexpected PEM block",
			"KEY=client-worker.key":          "$CERT and $KEY: .* does not match",
			"KEY=-----BEGIN secret":          "$KEY holds the contents",
			"KEY=LS0tLS1CRUdJTsecret":        "$KEY holds the contents",
			"CLIENT_NAMES={name}.test":       "$MEMBER_NAMES is missing",
			"MEMBER_NAMES=1=node.test":       `$MEMBER_NAMES: .*"1=node.test".* remove the prefix`,
			"MEMBER_NAMES={name}.test":       "$CERT does not fit $MEMBER_NAMES",
			"MEMBER_NAMES={name}.test|CLIENT_NAMES=x|ADMIN_NAMES=y": "$CLIENT_NAMES: |$ADMIN_NAMES: ",
			"DIR=|GROUPS=x|KEY=absent|MAX_KEYS=129|SIZE=2":          "$DIR|$GROUPS|$KEY|$MAX_KEYS|$SIZE",
		},
		podEnv: {
			"SEEDS=locks":            `$SEEDS\[0\].* host:port`,
			"SEEDS=,":                "$SEEDS lists no address",
			"SEEDS=|SEED=locks:7400": "$SEED is not a setting|$SEEDS is missing",
			"STORAGE=":               `$STORAGE is missing.* "ephemeral" if`,
			"STORAGE=|SIZE=1":        "$STORAGE is missing",
			"STORAGE=disk":           `$STORAGE is "disk": must be`,
			"STORAGE=disk|SIZE=1":    `$STORAGE is "disk": must be`,
			"NAME=a b":               "$NAME is",
			"REPLACE_AFTER=1s":       "$REPLACE_AFTER is 1s: must be at least 5s",
			"SIZE=2":                 "$SIZE is 2",
			"SIZE=4|REPLICAS=3":      "$SIZE is 4: must be a multiple .* 3 or 6, or change $REPLICAS",
			"SIZE=65":                "$SIZE is 65",
			"SIZE=three":             "$SIZE .* whole number",
		},
	} {
		for env, want := range cases {
			t.Run(env, func(t *testing.T) {
				setEnv(t, base, env)
				cfg, err := ConfigFromEnv()
				requireProblems(t, err, want)
				require.Zero(t, cfg)
			})
		}
	}

	// A key without its PEM header, and an encoded key in quotes.
	for _, prefix := range []string{"MC4CAQAwBQYDK2VwBCIEI", `"LS0tLS1CRUdJT`} {
		setEnv(t, memberEnv, "KEY="+prefix+strings.Repeat("secret/", 7))
		_, err := ConfigFromEnv()
		requireProblems(t, err, "$KEY names no file")
	}
}

func TestClientConfigFromEnv_Errors(t *testing.T) {
	useCertificates(t)
	for env, want := range map[string]string{
		"ENDPOINTS=":                     "$ENDPOINTS is empty",
		"ENDPOINTS=a,http://b:1":         `$ENDPOINTS\[0\]|$ENDPOINTS\[1\]`,
		"CLUSTER=other":                  "$CERT: .* check $CLUSTER",
		"CERT=member.pem|KEY=member.key": "$CERT: wrong certificate role",
		"MEMBER_NAMES={name}.test":       "name rules require $CLUSTER",
		noFiles + "|INSECURE=true":       "$INSECURE requires $CLUSTER",
		noFiles + "|ENDPOINTS=":          "$CACERT|$ENDPOINTS",
		"ENDPOINTS=1=a:1":                `$ENDPOINTS\[0\].* neither`,
		"CERT=ca.pem":                    "$CERT and $KEY: .* does not match",
		"NAME=other":                     "$NAME .* use $INSTANCE",
		"INSTANCE=a b":                   "$INSTANCE .* without spaces",
		"TTL=1ms|MAX_WAITERS=-1":         "$TTL is 1ms|$MAX_WAITERS is -1",
	} {
		t.Run(env, func(t *testing.T) {
			setEnv(t, clientEnv, env)
			cfg, err := coordinator.ClientConfigFromEnv()
			requireProblems(t, err, want)
			require.Zero(t, cfg)
		})
	}
}

func TestConfigFromEnv_WarnsOfEmptyZone(t *testing.T) {
	log := setEnv(t, podEnv, "ZONE=")
	_, err := ConfigFromEnv()
	require.NoError(t, err)
	require.Contains(t, log.String(), "PALISADE_ZONE is empty")
}

func TestClientConfigFromEnv_WarnsOfUnknownVariable(t *testing.T) {
	log := setEnv(t, podEnv, "ENDPOINTS=a:1|SEED=a:1")
	cfg, err := coordinator.ClientConfigFromEnv()
	require.NoError(t, err)
	require.Zero(t, cfg.TTL, "a policy may lower the default")
	require.Regexp(t, `^.*name=PALISADE_SEED\n$`, log.String())
}

func TestConfigFromEnv_RefusesUnknownVariables(t *testing.T) {
	for name, value := range map[string]string{
		"PALISADE_CLIENT_POLICY_FILE": "/run/secrets/policy",
		"PALISADE_POLCY_FILE":         "/run/secrets/policy",
		"PALISADE_policy_file":        "/run/secrets/policy",
		"palisade_policy_file":        "/run/secrets/policy",
		"PALISADE_GRUOPS":             "8",
		"PALISADE_PORT":               "7401",
		"PALISADE_LISTEN_PORT":        "7401",
	} {
		t.Run(name, func(t *testing.T) {
			setEnv(t, podEnv)
			t.Setenv(name, value)
			_, err := ConfigFromEnv()
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.ErrorContains(t, err, name+" is not a setting")
			require.NotContains(t, err.Error(), value)
		})
	}
}

// serviceLinks returns the variables that Kubernetes sets for a Service, in the form that setEnv
// takes. service is the part of their names that follows the prefix.
func serviceLinks(service string) string {
	links := []string{
		"SERVICE_HOST=10.0.0.1",
		"SERVICE_PORT=7400",
		"SERVICE_PORT_RAFT=7400",
		"SERVICE_PORT_HTTP_2_PORT=80",
		"PORT=tcp://10.0.0.1:7400",
	}
	for _, protocol := range []string{"tcp", "udp", "sctp"} {
		port := "PORT_7400_" + strings.ToUpper(protocol)
		links = append(links,
			port+"="+protocol+"://10.0.0.1:7400",
			port+"_PROTO="+protocol,
			port+"_PORT=7400",
			port+"_ADDR=10.0.0.1")
	}
	return service + strings.Join(links, "|"+service)
}

func TestConfigFromEnv_AcceptsVariablesOfOtherTools(t *testing.T) {
	for name, env := range map[string]string{
		"Service palisade":          serviceLinks(""),
		"Service palisade-policy":   serviceLinks("POLICY_"),
		"Service palisade-web-2":    serviceLinks("WEB_2_"),
		"Service with IPv6 and UDP": "DNS_PORT=udp://[fd00::1]:53",
		"palisadectl":               "LOCK_KEY=k|TOKEN=1|OUTPUT=json|COMMAND_TIMEOUT=1s|ENDPOINTS=a:1",
		"empty":                     "POLICY=|VERSION= ",
	} {
		t.Run(name, func(t *testing.T) {
			log := setEnv(t, podEnv, "REPLICAS=0", env)
			t.Setenv("OTHER_POLICY_FILE", "other.json")
			_, err := ConfigFromEnv()
			require.NoError(t, err)
			require.Empty(t, log.String())
		})
	}
}

// chanObserver signals that it has received an event.
type chanObserver chan struct{}

func (o chanObserver) Observe(coordinator.Event) {
	select {
	case o <- struct{}{}:
	default:
	}
}

func TestOpenOrConnect_StartsEitherRole(t *testing.T) {
	useCertificates(t)
	address := testutil.ReserveAddrs(t, 1)[0]
	shared := "GROUPS=1|ELECTION_TIMEOUT=100ms|ZONE=z|ENDPOINTS=" + address
	start := func(env ...string) coordinator.Status {
		setEnv(t, env...)
		observer := make(chanObserver, 1)
		c, err := OpenOrConnect(t.Context(), observer)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, c.Close()) })
		lease, err := c.Acquire(t.Context(), "key")
		require.NoError(t, err)
		require.NoError(t, lease.Release(t.Context()))
		<-observer
		return c.Status()
	}

	require.Empty(t, start(memberEnv, shared, "SIZE=1|SEEDS="+address).Client)
	require.Equal(t, "worker", start(clientEnv, shared).Client)
}

func TestOpenOrConnect_NamesUnusableDirectoryAndAddress(t *testing.T) {
	t.Chdir(t.TempDir())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	setEnv(t, "DIR=data|CLUSTER=c|INSECURE=true|STORAGE=persistent|SIZE=1|SEEDS=a:1|LISTEN="+listener.Addr().String())
	_, err = OpenOrConnect(t.Context())
	require.ErrorIs(t, err, transport.ErrAddressInUse)
	require.ErrorContains(t, err, "PALISADE_LISTEN")

	// Unlike a missing permission, a dangling link also stops root from creating the directory.
	if err := os.Symlink("absent/volume", "link"); err != nil {
		t.Skip(err)
	}
	setEnv(t, "DIR=link/data|SIZE=1")
	_, err = OpenOrConnect(t.Context())
	require.ErrorContains(t, err, "PALISADE_DIR")
}

func TestOpenOrConnect_Errors(t *testing.T) {
	useCertificates(t)
	for env, want := range map[string]string{
		"ENDPOINTS=":                   "neither $DIR nor $ENDPOINTS is set",
		"SEEDS=a:1|DIR= ":              "$DIR is missing.* unset $SEEDS to",
		"SIZE=3":                       "$DIR is missing.* unset $SIZE to",
		"SIZE=3|LISTEN=:1":             "$DIR is missing.* unset $SIZE, $LISTEN to",
		noFiles + "|DIR=data":          "$DIR and $ENDPOINTS are both set",
		"DEVELOPMENT=true":             "$DEVELOPMENT and $ENDPOINTS are both set",
		"TTL=1":                        "ClientConfigFromEnv.* $TTL",
		memberEnv + "|GROUPS=x":        `\bConfigFromEnv.* $GROUPS`,
		memberEnv + "|DIR=|ENDPOINTS=": `\bConfigFromEnv.* $DIR is missing`,
	} {
		t.Run(env, func(t *testing.T) {
			setEnv(t, clientEnv, env)
			c, err := OpenOrConnect(t.Context())
			requireProblems(t, err, want)
			require.Nil(t, c)
		})
	}
}

func TestConfigurationPage_MatchesCode(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/configuration.md")
	require.NoError(t, err)
	row := regexp.MustCompile("(?m)^\\| `(PALISADE_\\w+)` \\| (?:`(.*?)` )?\\| (?:`(.*?)` \\|)?")
	var documented []setting.Setting
	var defaults []string
	for _, match := range row.FindAllStringSubmatch(string(page), -1) {
		documented = append(documented, setting.Setting{Variable: match[1], Field: match[2]})
		defaults = append(defaults, strings.TrimPrefix(match[1], setting.Prefix)+"="+match[3])
	}
	require.Equal(t, setting.All, documented)

	// Setting each variable to its documented default must change nothing.
	load := func(env ...string) Config {
		setEnv(t, append(env, podEnv)...)
		cfg, err := ConfigFromEnv()
		require.NoError(t, err)
		common := opener.ValidateCommon(cfg.common(), new(setting.Checker), 0, 0)
		cfg.TTL = common.TTL
		cfg.Limits = common.Limits
		cfg.Logger = nil
		return cfg.withDefaults()
	}
	require.Equal(t, load(), load(defaults...))
}
