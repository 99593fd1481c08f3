//! Converts a CustomResourceDefinition from the version in which an API server stores it to the version that it serves.

use serde_json::{Map, Value as Json, json};

/// The fields that `v1beta1` has once if they are the same in all versions, and their names in a version.
const SHARED: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts a definition of `apiextensions.k8s.io/v1beta1` to `v1`. Leaves each other object as it is.
pub fn to_served_version(object: &mut Json) {
    if object["apiVersion"] != "apiextensions.k8s.io/v1beta1" {
        return;
    }
    object["apiVersion"] = "apiextensions.k8s.io/v1".into();
    let Some(spec) = object["spec"].as_object_mut() else { return };
    spec.remove("version");
    for (name, name_in_version) in SHARED {
        let Some(shared) = spec.remove(name) else { continue };
        for version in objects_in(spec, "versions") {
            version.insert(name_in_version.to_owned(), shared.clone());
        }
    }
    for version in objects_in(spec, "versions") {
        for column in objects_in(version, "additionalPrinterColumns") {
            let path = column.remove("JSONPath").unwrap_or_default();
            column.insert("jsonPath".to_owned(), path);
        }
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Json::as_object_mut)
        && let Some(client) = conversion.remove("webhookClientConfig")
    {
        let versions = conversion.remove("conversionReviewVersions");
        let webhook = json!({"clientConfig": client, "conversionReviewVersions": versions});
        conversion.insert("webhook".to_owned(), webhook);
    }
}

fn objects_in<'a>(
    fields: &'a mut Map<String, Json>,
    list: &str,
) -> impl Iterator<Item = &'a mut Map<String, Json>> + use<'a> {
    fields.get_mut(list).and_then(Json::as_array_mut).into_iter().flatten().filter_map(Json::as_object_mut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_fields_move_into_each_version() {
        let mut definition = json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "spec": {
            "version": "v1",
            "validation": {"openAPIV3Schema": {"type": "object"}},
            "versions": [{"name": "v1"}, {"name": "v2", "additionalPrinterColumns": [{"JSONPath": ".a"}]}],
            "conversion": {"strategy": "Webhook", "webhookClientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]},
        }});
        to_served_version(&mut definition);
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let expected = json!({"apiVersion": "apiextensions.k8s.io/v1", "spec": {
            "versions": [
                {"name": "v1", "schema": schema},
                {"name": "v2", "schema": schema, "additionalPrinterColumns": [{"jsonPath": ".a"}]},
            ],
            "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]}},
        }});
        assert_eq!(definition, expected);
    }
}
