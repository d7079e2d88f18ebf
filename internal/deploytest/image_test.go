//go:build unix

package deploytest

import (
	"encoding/json"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// An image holds the files that the Dockerfile adds to its base image.
type image struct {
	root       string
	entrypoint []string
	user       string
	owners     map[string]string // of the directories that COPY created
	ports      []string
}

// buildImage carries out the Dockerfile's instructions on this machine, with a directory as each
// stage's root. It fails at any instruction that it does not know.
func buildImage(t *testing.T) *image {
	img := &image{owners: map[string]string{}}
	stages := map[string]string{}
	variables := map[string]string{}
	var env []string
	var workdir string

	dockerfile := strings.ReplaceAll(readFile(t, serviceDir+"/Dockerfile"), "\\\n", " ")
	for _, line := range significantLines(dockerfile) {
		instruction, rest, _ := strings.Cut(line, " ")
		args := strings.Fields(rest)
		flags := map[string]string{}
		for strings.HasPrefix(args[0], "--") {
			name, value, _ := strings.Cut(args[0], "=")
			flags[name] = value
			args = args[1:]
		}
		switch instruction {
		case "FROM":
			img.root = t.TempDir()
			stages[args[len(args)-1]] = img.root
		case "ARG":
			require.Equal(t, []string{"TARGETARCH"}, args)
			variables["TARGETARCH"] = runtime.GOARCH
		case "ENV":
			env = append(env, strings.Fields(os.Expand(rest, func(name string) string { return variables[name] }))...)
		case "WORKDIR":
			workdir = filepath.Join(img.root, args[0])
		case "COPY":
			if flags["--from"] == "" {
				require.Equal(t, []string{".", "."}, args)
				copyContext(t, workdir)
				break
			}
			require.Contains(t, stages, flags["--from"])
			source := os.DirFS(filepath.Join(stages[flags["--from"]], args[0]))
			require.NoError(t, os.CopyFS(filepath.Join(img.root, args[1]), source))
			entries, err := fs.ReadDir(source, ".")
			require.NoError(t, err)
			for _, entry := range entries {
				img.owners[path.Join(args[1], entry.Name())] = flags["--chown"]
			}
		case "RUN":
			script := strings.ReplaceAll(strings.Join(args, " "), " /", " "+img.root+"/")
			// In the context and with the image's variables, the build cache would not apply, and the
			// build would take minutes. So there, the go command only resolves packages and files (-n).
			dryRun := exec.Command("sh", "-c", script)
			dryRun.Dir = workdir
			dryRun.Env = slices.Concat(dryRun.Environ(), env, []string{"GOFLAGS=-n"})
			run(t, dryRun)
			build := exec.Command("sh", "-c", script)
			build.Dir = repoDir
			run(t, build)
		case "USER":
			img.user = rest
		case "EXPOSE":
			img.ports = args
		case "ENTRYPOINT":
			// Without a shell, so that the program receives SIGTERM.
			require.NoError(t, json.Unmarshal([]byte(rest), &img.entrypoint))
		default:
			t.Fatalf("unknown instruction: %s", line)
		}
	}
	require.Regexp(t, `^[1-9]\d*:\d+$`, img.user, "the user must be numeric, and not root")
	return img
}

// significantLines returns the lines that are neither empty nor comments.
func significantLines(text string) []string {
	return slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool {
		return line == "" || strings.HasPrefix(line, "#")
	})
}

// copyContext copies the files that .dockerignore admits to dir. As in Docker, a pattern applies to
// a file if it matches the file or a parent directory, and the last such pattern decides.
func copyContext(t *testing.T, dir string) {
	toRegexp := strings.NewReplacer("**/", "(.*/)?", "*", "[^/]*", ".", `\.`)
	lines := significantLines(readFile(t, repoDir+"/.dockerignore"))
	var patterns []*regexp.Regexp
	for _, line := range lines {
		patterns = append(patterns, regexp.MustCompile("^"+toRegexp.Replace(strings.TrimPrefix(line, "!"))+"(/|$)"))
	}
	err := fs.WalkDir(os.DirFS(repoDir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		admitted := true
		for i, pattern := range patterns {
			if pattern.MatchString(name) {
				admitted = strings.HasPrefix(lines[i], "!")
			}
		}
		if admitted {
			writeFile(t, filepath.Join(dir, name), readFile(t, filepath.Join(repoDir, name)))
		}
		return nil
	})
	require.NoError(t, err)
}

// command returns a command for one of the image's programs, with only the variables in env.
func (img *image) command(t *testing.T, env map[string]string, args ...string) *exec.Cmd {
	program := args[0]
	if !path.IsAbs(program) {
		program = "/usr/local/bin/" + program
	}
	cmd := exec.Command(filepath.Join(img.root, program), args[1:]...)
	cmd.Dir = t.TempDir()
	cmd.Env = environ(env)
	return cmd
}

// environ returns env in the format of [exec.Cmd.Env].
func environ(env map[string]string) []string {
	list := []string{}
	for name, value := range env {
		list = append(list, name+"="+value)
	}
	return list
}
