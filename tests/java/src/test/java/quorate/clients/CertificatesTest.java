package quorate.clients;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static quorate.clients.Side.bytes;
import static quorate.clients.Side.get;

import io.etcd.jetcd.Client;
import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The files of `quorate init` and `quorate cert`, as jetcd reads them. */
class CertificatesTest {
    @Test
    void certificatesOfInit(@TempDir Path folder) throws Exception {
        Path program = Path.of(Server.program("QUORATE_BIN", "etcd")).toRealPath();
        String quorate = Files.createSymbolicLink(folder.resolve("quorate"), program).toString();
        String host = Server.freeAddress().split(":")[0];
        assertEquals(0, start(folder, quorate, "init", ".", "m1=" + host, "--config-dir=m1", "--data-dir=data").waitFor());
        assertEquals(0, start(folder, quorate, "cert", "user", ".", "nameless", "--password-login").waitFor());

        Process member = start(folder, "setpriv", "--pdeathsig", "KILL", quorate, "server", "--config-file=m1/quorate.yaml");
        try {
            Server.eventually("a member", () -> Files.readString(folder.resolve("log")).contains("ready to serve client"));
            for (String user : new String[] {"root", "nameless"}) {
                File own = folder.resolve(user).toFile();
                try (Client client = Client.builder().endpoints("https://" + host + ":2379").authority(host)
                        .sslContext(tls -> tls.trustManager(new File(own, "ca.crt"))
                                .keyManager(new File(own, "client.crt"), new File(own, "client.key")))
                        .build()) {
                    get(client.getKVClient().put(bytes(user), bytes("value")));
                    assertEquals(1, get(client.getKVClient().get(bytes(user))).getCount());
                }
            }
        } finally {
            member.destroyForcibly().waitFor();
        }
    }

    private static Process start(Path folder, String... line) throws Exception {
        return new ProcessBuilder(line).directory(folder.toFile()).redirectErrorStream(true)
                .redirectOutput(ProcessBuilder.Redirect.appendTo(folder.resolve("log").toFile())).start();
    }
}
