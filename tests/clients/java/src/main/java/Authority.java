import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import javax.net.ssl.TrustManagerFactory;

/** The certificate authority in the file that REDIS_CA names. */
final class Authority {
  static boolean isSet() {
    return System.getenv("REDIS_CA") != null;
  }

  static TrustManagerFactory managers() throws Exception {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (var input = Files.newInputStream(Path.of(System.getenv("REDIS_CA")))) {
      store.setCertificateEntry("authority", CertificateFactory.getInstance("X.509").generateCertificate(input));
    }
    var managers = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    managers.init(store);
    return managers;
  }
}
