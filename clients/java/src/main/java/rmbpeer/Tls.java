package rmbpeer;

import java.io.FileInputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Map;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManagerFactory;

/** Encrypts a connection, and verifies the server's certificate and name. */
final class Tls {
  private final SSLContext context;
  private final boolean checksName;

  Tls(Map<String, String> parameters) {
    checksName = !"false".equalsIgnoreCase(parameters.get("ssl_check_hostname"));
    String file = parameters.get("ssl_ca_certs");
    try {
      context = file == null ? SSLContext.getDefault() : trusting(file);
    } catch (IOException | GeneralSecurityException error) {
      throw new IllegalArgumentException("cannot load the certificates for TLS: " + error, error);
    }
  }

  Socket wrap(Socket plain, InetSocketAddress server) throws IOException {
    String host = server.getHostString();
    var socket =
        (SSLSocket) context.getSocketFactory().createSocket(plain, host, server.getPort(), true);
    var settings = socket.getSSLParameters();
    settings.setEndpointIdentificationAlgorithm(checksName ? "HTTPS" : null);
    socket.setSSLParameters(settings);
    socket.startHandshake();
    return socket;
  }

  private static SSLContext trusting(String file) throws IOException, GeneralSecurityException {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (var input = new FileInputStream(file)) {
      for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(input)) {
        store.setCertificateEntry("ca-" + store.size(), certificate);
      }
    }
    var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(store);
    var context = SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    return context;
  }
}
