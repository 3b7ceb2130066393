package redislock_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// repository is the URL of the test's git repository. git is told to find it in a folder, and to use no network.
const repository = "git.example.test/redislock.git"

// It does not run beside the other tests, because the compiler would take the processors from them.
func TestTheReadmeInstallsThePackageFromGitAndRunsItsProgram(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	ok(t, err)

	first := func(language string) string {
		_, rest, _ := strings.Cut(string(readme), "```"+language+"\n")
		block, _, _ := strings.Cut(rest, "```")

		return block
	}

	origin := filepath.Join(t.TempDir(), "redislock.git")
	ok(t, os.CopyFS(filepath.Join(origin, "clients/go/redislock"), os.DirFS(".")))
	shell(t, origin, nil, "git init -q -b main; git add .; git -c user.name=test -c user.email=test@example.test commit -qm test")

	s := startServer(t, withModule())
	project := t.TempDir()
	says(t, first("go"), "127.0.0.1:6379")
	program := strings.ReplaceAll(first("go"), "127.0.0.1:6379", s.Options().Addr)
	ok(t, os.WriteFile(filepath.Join(project, "main.go"), []byte(program), 0o600))

	// The user's module cache serves the libraries, and is not left with a copy of each test run.
	proxies := shell(t, ".", nil, `printf 'file://%s/cache/download,%s' "$(go env GOMODCACHE)" "$(go env GOPROXY)"`)
	environment := []string{
		"REPOSITORY=" + repository,
		"GOPRIVATE=git.example.test",
		"GOPROXY=" + proxies,
		"GOMODCACHE=" + t.TempDir(),
		"GOFLAGS=-modcacherw -trimpath",
		"GOTOOLCHAIN=local",
		"GIT_CONFIG_COUNT=3",
		"GIT_CONFIG_KEY_0=url.file://" + filepath.Dir(origin) + "/.insteadOf",
		"GIT_CONFIG_VALUE_0=https://git.example.test/",
		"GIT_CONFIG_KEY_1=protocol.allow",
		"GIT_CONFIG_VALUE_1=never",
		"GIT_CONFIG_KEY_2=protocol.file.allow",
		"GIT_CONFIG_VALUE_2=always",
	}

	output := shell(t, project, environment, "go mod init shop\n"+first("sh"))
	says(t, output, "I ship order 42 with the fencing token")

	// The install has not raised go-redis above the oldest that the README names.
	versions := shell(t, project, environment, "cat go.mod")
	says(t, versions, "go-redis/v9 v9.19.0\n")
}

func TestTheReadmeQuotesTestedCode(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(name)
		ok(t, err)

		return strings.ReplaceAll(string(text), "\t", "")
	}

	// The first block is the program that the other test runs.
	for _, rest := range strings.Split(read("README.md"), "```go\n")[2:] {
		block, _, _ := strings.Cut(rest, "```")
		says(t, read("bypass_test.go")+read("example_testing_test.go"), block)
	}
}

func shell(t *testing.T, folder string, environment []string, script string) string {
	t.Helper()

	command := exec.Command("sh", "-ec", script)
	command.Dir = folder
	command.Env = append(os.Environ(), environment...)

	output, err := command.CombinedOutput()
	if err != nil {
		t.Fatalf("%s\n%v: %s", script, err, output)
	}

	return string(output)
}
