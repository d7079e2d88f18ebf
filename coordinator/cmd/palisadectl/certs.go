package main

import (
	"cmp"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/transport/certs"
)

type certView struct {
	Identity string    `json:"identity"`
	Cert     string    `json:"cert"`
	Key      string    `json:"key"`
	Expires  time.Time `json:"expires"`
	Status   string    `json:"status"`
}

func (c *cli) certsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "certs",
		Short: "Create a CA and member, client and admin certificates",
		Long: `Create a CA and member, client and admin certificates.

An existing CA and existing certificates are kept, so run the command again to
add more. Keys are never overwritten. The cluster is not contacted.

Give each process ca.pem and the .pem and .key files of its role. All members,
including later ones, use member.pem and member.key. Keep ca.key private: it can
issue a certificate for any role.`,
		Example: `  # Set up a new cluster.
  palisadectl certs --cluster ledger --member --clients worker --admins alice

  # Add a certificate. The cluster name is read from the CA.
  palisadectl certs --clients reports

  # Reissue certificates, keeping their keys.
  palisadectl certs --member --clients worker,reports --reissue`,
		Args: exactArgs(0),
	}
	var r certs.Request
	f := cmd.Flags()
	dir := f.String("dir", "certs", "output `directory`")
	f.BoolVar(&r.Member, "member", false, "create the certificate that all members share")
	f.StringSliceVar(&r.Clients, "clients", nil, "comma-separated client `names`")
	f.StringSliceVar(&r.Admins, "admins", nil, "comma-separated administrator `names`")
	days := f.Int("days", 365, "validity of new certificates in days")
	f.BoolVar(&r.Reissue, "reissue", false, "reissue the listed certificates if they exist")
	cmd.RunE = func(*cobra.Command, []string) error {
		if *days < 1 || *days > 3650 {
			return exitf(exitUsage, "--days must be from 1 to 3650")
		}
		r.Cluster = c.cluster
		r.Validity = time.Duration(*days) * 24 * time.Hour
		results, err := certs.Ensure(*dir, r)
		if err != nil {
			return err
		}
		views := make([]certView, len(results))
		for i, result := range results {
			views[i] = certView{cmp.Or(result.URI, "CA"), result.Files.CertFile, result.Files.KeyFile, result.Expires, "kept"}
			if result.Issued {
				views[i].Status = "issued"
			} else if _, err := os.Stat(result.Files.KeyFile); err != nil && result.URI != "" {
				// The key may have been moved to the machine that uses it.
				c.logf("palisadectl: %s is missing; if the key is lost, delete %s and run this command again", result.Files.KeyFile, result.Files.CertFile)
			}
		}
		return c.print(views, func(t table) {
			t.row("IDENTITY", "CERT", "KEY", "EXPIRES", "STATUS")
			for _, v := range views {
				t.row(v.Identity, v.Cert, v.Key, v.Expires.Format(time.DateOnly), v.Status)
			}
		})
	}
	return cmd
}
