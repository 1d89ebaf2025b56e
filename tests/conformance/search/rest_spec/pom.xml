<?xml version="1.0" encoding="UTF-8"?>
<!-- The API descriptions and YAML tests of Elasticsearch 7.10.2, the last release under the Apache License 2.0. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>orrery</groupId>
  <artifactId>rest-spec</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.elasticsearch</groupId>
      <artifactId>rest-api-spec</artifactId>
      <version>7.10.2</version>
    </dependency>
  </dependencies>
</project>
