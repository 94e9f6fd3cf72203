package rmbpeer;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.ByteArrayInputStream;
import java.io.FileInputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/** Encrypts a connection as the URL's {@code ssl_} parameters say. */
final class Tls {
  private static final Set<String> PARAMETERS =
      Set.of("ssl_ca_certs", "ssl_certfile", "ssl_keyfile", "ssl_cert_reqs", "ssl_check_hostname");
  private static final char[] NO_PASSWORD = {};

  private final SSLContext context;
  private final boolean checksName;

  /** Returns null for a URL without TLS. Warns of a parameter that has no effect. */
  static Tls of(RedisUrl url) {
    for (String name : url.parameters.keySet()) {
      if (name.startsWith("ssl_") && !(url.usesTls && PARAMETERS.contains(name))) {
        warnOfIgnored(url.usesTls
            ? ": use only " + PARAMETERS.stream().sorted().toList()
            : ", and nothing is encrypted: for TLS, use rediss://");
      }
    }
    try {
      return url.usesTls ? new Tls(url.parameters) : null;
    } catch (IOException | GeneralSecurityException error) {
      throw new IllegalArgumentException("cannot load the certificates for TLS: " + error, error);
    }
  }

  private Tls(Map<String, String> parameters) throws IOException, GeneralSecurityException {
    String demand = parameters.getOrDefault("ssl_cert_reqs", "required");
    if (!demand.matches("none|required")) {
      warnOfIgnored(": ssl_cert_reqs must be none or required");
    }
    boolean verifies = !demand.equals("none");
    checksName = verifies
        && !parameters.getOrDefault("ssl_check_hostname", "").matches("(?i)0|f|false|n|no");
    KeyManager[] keys = null;
    try {
      keys = identity(parameters.get("ssl_certfile"), parameters.get("ssl_keyfile"));
    } catch (IOException | GeneralSecurityException | IllegalArgumentException error) {
      warnOfIgnored(": cannot load the client's certificate: " + error.getMessage());
    }
    var trust =
        verifies ? trusting(parameters.get("ssl_ca_certs")) : new TrustManager[] {new TrustAll()};
    if (keys == null && trust == null) {
      context = SSLContext.getDefault();
    } else {
      context = SSLContext.getInstance("TLS");
      context.init(keys, trust, null);
    }
  }

  private static void warnOfIgnored(String detail) {
    Log.CLIENT.warn("an ssl_ parameter of the Redis URL is ignored" + detail);
  }

  Socket wrap(Socket plain, InetSocketAddress server) throws IOException {
    String host = server.getHostString();
    var socket =
        (SSLSocket) context.getSocketFactory().createSocket(plain, host, server.getPort(), true);
    var settings = socket.getSSLParameters();
    settings.setEndpointIdentificationAlgorithm(checksName ? "HTTPS" : null);
    if (host.matches("(?i)[a-z]([a-z0-9-]{0,61}[a-z0-9])?")) { // Java sends only names with a dot
      settings.setServerNames(List.of(new SNIHostName(host)));
    }
    socket.setSSLParameters(settings);
    socket.startHandshake();
    return socket;
  }

  private static TrustManager[] trusting(String file) throws IOException, GeneralSecurityException {
    if (file == null) {
      return null;
    }
    var store = emptyStore();
    try (var input = new FileInputStream(file)) {
      for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(input)) {
        store.setCertificateEntry("ca-" + store.size(), certificate);
      }
    }
    var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(store);
    return trust.getTrustManagers();
  }

  private static KeyManager[] identity(String file, String keyFile)
      throws IOException, GeneralSecurityException {
    if (file == null && keyFile != null) {
      throw new IllegalArgumentException("ssl_keyfile needs ssl_certfile");
    }
    if (file == null) {
      return null;
    }
    var factory = CertificateFactory.getInstance("X.509");
    var chain = new ArrayList<Certificate>();
    for (byte[] block : pemBlocks(file, "CERTIFICATE", "")) {
      chain.add(factory.generateCertificate(new ByteArrayInputStream(block)));
    }
    String advice = ": convert the key with `openssl pkcs8 -topk8 -nocrypt`";
    byte[] encoded = pemBlocks(keyFile == null ? file : keyFile, "PRIVATE KEY", advice).get(0);
    var key = KeyFactory.getInstance(chain.get(0).getPublicKey().getAlgorithm())
        .generatePrivate(new PKCS8EncodedKeySpec(encoded));
    var store = emptyStore();
    store.setKeyEntry("client", key, NO_PASSWORD, chain.toArray(Certificate[]::new));
    var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
    keys.init(store, NO_PASSWORD);
    return keys.getKeyManagers();
  }

  private static List<byte[]> pemBlocks(String file, String label, String advice)
      throws IOException {
    var blocks = Pattern.compile("-----BEGIN " + label + "-----([^-]+)")
        .matcher(Files.readString(Path.of(file), ISO_8859_1))
        .results()
        .map(block -> Base64.getMimeDecoder().decode(block.group(1)))
        .toList();
    if (blocks.isEmpty()) {
      throw new IOException(file + " has no `BEGIN " + label + "`" + advice);
    }
    return blocks;
  }

  private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    return store;
  }

  /** For {@code ssl_cert_reqs=none}. */
  private static final class TrustAll implements X509TrustManager {
    @Override
    public void checkClientTrusted(X509Certificate[] chain, String type) {}

    @Override
    public void checkServerTrusted(X509Certificate[] chain, String type) {}

    @Override
    public X509Certificate[] getAcceptedIssuers() {
      return new X509Certificate[0];
    }
  }
}
