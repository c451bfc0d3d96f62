"""Recognises sensitive topics in what a record says, so that exclusions by label reach records that nobody labelled.

A *topic* is a label such as ``HIV``, or the category ``genetics``. A missing label can reveal what a patient has
hidden, and a wrong one hides a harmless record. The first does more harm, so the module labels in doubt.

Text is split into sentences, and *folded*: letter case and accents are removed. Each sentence is judged by itself:

1. Find all listed phrases, and drop those that overlap one in ``MISLEADING``.
2. A ``TopicRule`` applies if one of its phrases is there. It may require another word ``near`` it, and is off if the
   sentence has a word of its ``unless``.
3. A sentence that only denies what it names gets no label, except for the topics in ``NEVER_DENIED``.

Codes are looked up in tables, because some systems send no names. The comments above the word lists and the tables
explain their notation. A list's whole text also serves as its key in ``_Places``.

Example: "Depression since May" gives ``PSY``. "ST depression" and "Denies depression" give nothing. "Denies depression
since May" gives ``PSY`` again, because it says more than a denial. "Denies HIV" gives ``HIV``.
"""

import re
import unicodedata
from collections.abc import Iterable, Iterator
from functools import cache, lru_cache
from itertools import product
from typing import Any, NamedTuple

from node.formats.document_types import LOINC_TOPICS, name_of_coding
from node.formats.text_extraction import extract_field_text

# --- What a resource says ---------------------------------------------------------------------------------------------


BETWEEN_ELEMENTS = "\x1e"
"""Separates the texts of two elements, so that their words are not read as one sentence."""

# Where FHIR has words about what a resource says. References have a ``display`` too: the name of a laboratory, say.
_NAMES = frozenset({"text", "title", "description", "conclusion", "valueString"})
_CODINGS = frozenset({"coding", "valueCoding"})


class TextAndCodes(NamedTuple):
    """The texts and the codings of a resource.

    Attributes:
        names: names, titles, results and conclusions, each for itself.
        text: these and all other words, also of narratives, attachments and references.
        codes: system and code of each coding.
    """

    names: tuple[str, ...]
    text: str
    codes: tuple[tuple[str, str], ...]


def collect_text_and_codes(
    objects: Iterable[tuple[str, dict[str, Any]]], attachment_texts: Iterable[str]
) -> TextAndCodes:
    """Return what a resource says, from its objects with the names of their elements, and the texts of its files."""
    names = list[str]()
    texts = list(attachment_texts)
    codes = list[tuple[str, str]]()
    for place, each in objects:
        code = each.get("code")
        if isinstance(code, str):
            codes.append((str(each.get("system", "")), code))
        for name, value in each.items():
            if isinstance(value, str) and name != "data":
                texts.append(extract_field_text(value))
                if name in _NAMES or (name == "display" and place in _CODINGS):
                    names.append(value)
    return TextAndCodes(tuple(names), BETWEEN_ELEMENTS.join(texts), tuple(codes))


# --- Words ------------------------------------------------------------------------------------------------------------
# The words are English and German. The most common ones are also there in French, Spanish and Italian.
#
# Commas separate the phrases of a list. ``a/b`` is either word. A word that ends with ``*`` is a beginning; as the
# first word of a phrase it needs four letters. Letter case and accents do not count, except for the words in
# ``CAPITALS``.
#
# The lists were written for CareTrace, and tuned with the public lists that ``benchmarks/measure_topics.py`` names.


class TopicRule(NamedTuple):
    """Words that show a topic.

    Attributes:
        near: if given, one of these words must stand before or after them.
        words_between: how many other words may stand between the two.
        unless: the rule does not apply to a sentence that has one of these words.
    """

    words: str
    near: str = ""
    words_between: int = 4
    unless: str = ""


CAPITALS = "AIDS SIDA STD STI SUD OUD GAD OCD ECT CBT DBT MDD THC PrEP HARK SLUMS PKU NIPT"
"""Abbreviations that mean something else in other letter case, such as hearing aids, or std for standard."""

_DOSE = "mg, mcg, tablet*, tab, tabs, pill, pills, pille, pack, oral, patch, 21, 28"
_MISUSE = """abus*, addict*, dependence, dependency, dependance, dependencia, dipendenza, misus*, withdrawal,
    intoxic*, detox*, rehab, rehabilitation, use dis*, harmful use/pattern, unhealthy, hazardous, craving*,
    relapse, overdos*, abhangig*, missbrauch*, entzug*, sucht, entgift*, nondependent, abstinen*, harm reduction,
    related disorder*, use prevention/assess*/treat*, induced psycho*/mood/anx*/sleep/sex*/persist*/dem*/delir*,
    induced amnes*/bipol*/depr*/disorder*/mental*/delus*/organic/hallucinos*"""
_CAUSED = "use unspecified, disorder*/psychosis/delirium/hallucinosis/dementia caused by"
_SAMPLE = """urine, urin, blood, blut, serum, plasma, meconium, saliva, oral fluid, in hair, breath, screen*,
    level, levels, positive, test, testing"""
_OTHER_USE = """nausea, vomiting, hiccup*, neuropath*, neuralgia, fibromyalg*, migraine*, for pain,
    back/chronic/nerve pain, incontinence, seizure*, epilep*, spasm*, premedication, sedation, pruritus, itch*,
    topical, cream, narcolep*, smoking, ubelkeit, schmerz*"""

_HIV = (
    TopicRule("""hiv, hiv1, hiv2, vih, AIDS, SIDA, immunodeficiency virus, human immunodef*, immune deficiency virus,
        immundefizienz/immunschwache virus, immundefizienzvirus, immunschwachevirus, immunodeficience humaine,
        inmunodeficiencia humana, acquired immunodef*, acquired immun* deficiency,
        aids related/with/dementia/defining, antiretrovir*, anti retrovir*, haart, plwh, plhiv, cd4,
        t helper cell*, p24 antigen/ag, kaposi* sarcom*/sarkom*"""),
    TopicRule("PrEP, pre exposure prophylaxis, preexposure prophylaxis", unless="rabies, covid"),
    TopicRule("""abacavir, amprenavir, atazanavir, azt, bictegravir, cabotegravir, cobicistat, darunavir, delavirdin*,
        didanosin*, dolutegravir, doravirin*, efavirenz, elvitegravir, emtricitabin*, enfuvirtid*, etravirin*,
        fosamprenavir, fostemsavir, ibalizumab, indinavir, islatravir, lenacapavir, lopinavir, maraviroc,
        nelfinavir, nevirapin*, raltegravir, rilpivirin*, saquinavir, stavudin*, tipranavir, zalcitabin*,
        zidovudin*"""),
    TopicRule("""apretude, aptivus, atripla, biktarvy, cabenuva, celsentri, cimduo, combivir, complera, crixivan,
        delstrigo, descovy, dovato, edurant, emtriva, epzicom, eviplera, evotaz, fuzeon, genvoya, intelence,
        invirase, isentress, juluca, kaletra, kivexa, lexiva, norvir, odefsey, pifeltro, prezcobix, prezista,
        rekambys, retrovir, reyataz, rezolsta, rukobia, selzentry, stribild, sunlenca, sustiva, symfi, symtuza,
        tivicay, triumeq, trizivir, trogarzo, truvada, tybost, viracept, viramune, vocabria, yeztugo, ziagen"""),
    TopicRule(
        "tenofovir, lamivudin*, ritonavir, viread, epivir",
        unless="hepatitis, hbv, nirmatrelvir, paxlovid, paritaprevir",
    ),
)

_MENTAL_HEALTH = (
    TopicRule("""psychiat*, psycholog*, psychopath*, psychogen*, psychosex*, psychosom*, psychoneur*, psychoanal*,
        psychother*, psychos, psychose*, psychosis, psychotic*, psychotisch*, psychoeduc*, psychotrop*,
        psychopharm*, psychisch*, psych, neuropsychiat*, psiqui*, psichi*, psicoter*, psicosi*, psicolog*,
        antipsycho*, neurolept*, antidepress*, antidepres*, mood stabili*, ssri, ssris, snri,
        mental health/dis*/illness*/condition*/behav*/problem*, mental state exam*, mental and/or behav*,
        mentally ill, organic mental, nervous breakdown, behavio* health/dis*/therapy/syndrome*,
        behavio* and emotional, emotional dis*/problem*, emotionally unstable, camhs, cmht, sante mentale,
        salud mental, salute mentale"""),
    TopicRule("""schizo*, esquizo*, delusion*, hallucinosis, hallucination*, halluzination*, hearing voices, paranoi*,
        paraphreni*, catatoni*, katatoni*, wahnhaft*, folie a deux, capgras"""),
    TopicRule("""bipolar dis*/i/ii/1/2/aff*/depress*/mood/type/illness/storung, bipolare* storung*/aff*/erkrank*,
        disturbo/trastorno/trouble*/affettivo/mixed/severe/moderate/mild/atypical bipolar*/bipolair*, bpad, mania,
        manic, manie, manisch*, hypomani*, cyclothymi*, dysthymi*, depressiv*, depression, depressionen,
        depressione, depresion, depresiv*, depressif, depressed, MDD, melanchol*, low mood, mood dis*/swing*,
        affective dis*/psych*/episode, dysphoric dis*, pmdd, wochenbettdepression"""),
    TopicRule(
        "bipolar",
        unless="""hip, hemi*, prosth*, arthropl*, caut*, electr*, lead*, pacing, pacemaker, coag*, forceps,
        diatherm*, resect*, turp, ablat*, device, bleed*, hemosta*, haemosta*, cell*""",
    ),
    TopicRule("""anxiety, anxious, overanxious, anxiete, ansiedad, ansia, angststorung*, angstzust*, GAD, gad 7/2, gad7,
        panic dis*/attack*, panikstorung*, panikattack*, phobia*, phobic, phobie*, phobisch*, fobia, agoraphob*,
        claustrophob*, acrophob*, arachnophob*, emetophob*,
        fear of flying/blood/injection*/thunder*/bridges/injury, ptsd, cptsd, ptbs, stress disorder*/reaction,
        posttraumatic stress, post trauma* stress, posttraumatisch* belastung*, severe stress,
        adjustment disorder*/reaction*, burnout, burn out, belastungsstorung*, belastungsreaktion*,
        anpassungsstorung*, grief, obsess*, compulsive, OCD, zwangsstorung*, hoarding, neurosis, neuroses,
        neurose, neurotic*, neurasthen*, dissociative, dissoziativ*, depersonali*, dereali*, hysteria, hysterical,
        conversion disorder, somatoform*, somatiz*, somatis*, somatic symptom dis*, hypochondria, hypochondriacal,
        hypochondriasis, factitious, munchausen*, body dysmorph*"""),
    TopicRule("""personality dis*,
        borderline/antisocial/narcissistic/histrionic/dependent/avoidant/multiple personality, eupd,
        personlichkeitsstorung*, borderline storung/syndrom, trastorno de personalidad, anorexia nervosa,
        anorexie mentale, magersucht, bulimi*, eating disorder*, binge eat*, arfid, restrictive food intake,
        essstorung*, rumination dis*, night/sleep terror*, nightmare*, sleepwalk*,
        nonorganic/nichtorganische insomn*/sleep/enur*, encopres*, tourette*, conduct dis*, oppositional, adhd,
        adhs, tdah, attention deficit, aufmerksamkeitsdef*, hyperkinetic dis*, hyperkinetische,
        hyperactivity dis*, impulse control/dis*, explosive disorder, kleptomani*, pyromani*, trichotillomani*,
        gambling, gaming disorder, spielsucht, paraphil*, exhibitionis*, voyeur*, pedophil*, paedophil*, fetish*,
        sadism, masochism, frotteur*, attachment/avoidant dis*, skin picking, of social functioning,
        selective/elective mutism"""),
    TopicRule("""suici*, suizid*, parasuicid*, selbstmord*, self harm*/injur*/inflicted/mutilat*/poison*, selfharm*,
        nssi, intentional self, selbstverletz*, hurting yourself, better off dead, autolesion*"""),
    TopicRule("intentional*, deliberate*", near="poison*, overdos*, cutting, hanging, collision"),
    TopicRule("""cognitive behav*/therapy, cognitive and behav*, CBT, DBT skills/therapy/group, dialectical,
        exposure/group/talking therapy, verhaltenstherap*, emdr, ECT, electroconvuls*, elektrokrampf*,
        elektrokonvuls*, transcranial magnetic, rtms, crisis intervention/team, phq, phq 2/9, phq2, phq9,
        patient health questionnaire*, beck depression, bdi ii, hads, epds, madrs, panss, ymrs, y bocs, pcl 5,
        c ssrs, edinburgh postnatal"""),
    TopicRule("""agomelatin*, alprazolam, amisulprid*, amoxapin*, amphetamine salts/aspartate/sulfate, aripiprazol*,
        asenapin*, atomoxetin*, benperidol, brexanolon*, brexpiprazol*, bromazepam, buspiron*, cariprazin*,
        chlordiazepox*, chlorprothix*, citalopram, clomipramin*, clorazep*, clozapin*, desipramin*,
        desvenlafaxin*, dexamfet*, dexamphet*, dexmethylphen*, dextroamphet*, dosulepin, dothiepin, escitalopram,
        esketamin* nasal, fluoxetin*, flupenthix*, flupentix*, fluphenazin*, fluvoxamin*, gepiron*, guanfacin*,
        iloperidon*, isocarboxaz*, levomilnacipran, lisdexamfet*, lithium, lithiumcarb*, litio, lofepramin*,
        loxapin*, lumateperon*, lurasidon*, maprotilin*, melperon*, methylphenidat*, metilfenidat*, mianserin*,
        mirtazapin*, moclobemid*, molindon*, nefazodon*, olanzapin*, opipramol, oxazepam, paliperidon*,
        paroxetin*, pericyazin*, perphenazin*, phenelzin*, pimavanserin, pimozid*, pipamperon*, promazin*,
        prothipendyl*, protriptylin*, quetiapin*, reboxetin*, risperidon*, selegilin* transdermal, serdexmethyl*,
        sertindol*, sertralin*, sulpirid*, thioridazin*, thiothixen*, tianeptin*, tranylcyprom*, trazodon*,
        trifluoperaz*, trimipramin*, venlafaxin*, vilazodon*, viloxazin*, vortioxetin*, xanomelin*, ziprasidon*,
        zotepin*, zuclopenthix*, zuranolon*"""),
    TopicRule("""abilify, adderall, anafranil, aplenzin, aptensio, aristada, asendin, auvelity, azstarys, brintellix,
        buspar, camcolit, caplyta, celexa, cipralex, cipramil, clopixol, clozaril, cobenfy, concerta, daytrana,
        delmosart, denzapine, depixol, desyrel, dexedrine, dogmatil, dolmatil, edronax, efexor, effexor, elontril,
        elvanse, emsam, equasym, eskalith, fanapt, faverin, fazaclo, fetzima, fevarin, fluanxol, focalin, forfivo,
        geodon, insidon, intuniv, invega, jornay, latuda, leponex, lexapro, lexotanil, librium, liskonum,
        lithobid, loxitane, ludiomil, lustral, luvox, lybalvi, manerix, marplan, medikinet, mellaril, melleril,
        metadate, methylin, modecate, molipaxin, mydayis, nardil, navane, norpramin, nuplazid, orap, parnate,
        paxil, perseris, pexeva, priadel, pristiq, prolixin, prothiaden, prozac, qelbree, quillivant, quilonum,
        reagila, remergil, remeron, rexulti, risperdal, ritalin, ritaline, rxulti, saphris, sarafem, seroquel,
        seroxat, serzone, solian, spravato, stelazine, strattera, surmontil, symbyax, tranxene, trevicta,
        trevilor, trilafon, trintellix, trittico, uzedy, valdoxan, venlalic, venlalix, versacloz, viibryd,
        vraylar, vyvanse, wellbutrin, xaggitin, xanax, xeplion, zaponex, zeldox, zispin, zoloft, zulresso,
        zurzuvae, zyprexa"""),
    TopicRule(
        """amitriptylin*, bupropion, chlorpromazin*, clonazepam, diazepam, doxepin*, duloxetin*, haloperidol,
        imipramin*, levomepromaz*, lorazepam, milnacipran, nortriptylin*, ativan, cymbalta, elavil, haldol,
        klonopin, laroxyl, largactil, pamelor, saroten, sinequan, tavor, thorazine, tofranil, valium""",
        unless=_OTHER_USE,
    ),
)

_DEMENTIA = (
    TopicRule("""dementia*, demenz*, dementiel*, demence, demencia, alzheimer*, lewy bod*, pick s disease,
        picks disease, frontotemporal dem*/degen*/lobar, cognitive impair*/decline/assess*/disorder*/deficit*,
        neurocognitive, kognitive storung, delirium, delir, amnestic, amnesic syndrome, korsako*, organic brain,
        senile psych*, senile degeneration of brain, presenile psych*, memory impair*/loss/clinic, mmse,
        mini mental/cog, moca, SLUMS, bims, ad8, iqcode, demtect, interview for mental status"""),
    TopicRule("""aducanumab, donanemab, donepezil*, galantamin*, lecanemab, memantin*, rivastigmin*, tacrin*, adlarity,
        aduhelm, aricept, axura, ebixa, exelon, kisunla, leqembi, namenda, namzaric, razadyne, reminyl"""),
)

_DEVELOPMENT = (
    TopicRule("""autis*, asperger*, intellectual dis*/dev*/deficit*/impair*, mental retard*/deficien*/handicap,
        mentally retard*, intelligenzminderung*, geistige* behinderung,
        developmental dis*/delay*/lang*/speech/coord*, entwicklungsstorung*, pervasive dev*, neurodevelopmental,
        disintegrative, rett s/syndrom*, retts, learning dis*/diff*, dyslexi*, legasthen*, dyscalcul*, dyspraxi*,
        reading/language/phonological/mathematics disorder*, language/speech delay, written expression"""),
)

_ETHANOL = "alcohol, alkohol, alcool, ethanol, etanol, etoh"
_ALCOHOL = (
    TopicRule("""alcoholi*, alkoholi*, alcooli*, alcolism*, etilism*, ethylism*, alkoholabh*, alkoholabus*,
        alkoholmiss*, alkoholentzug*, alkoholintox*, alkoholkrank*, alkoholsucht, alkoholtox*, alkoholvergift*,
        athyltox*, ethyltox*, blutalkohol*, c2 abusus,
        alcohol depend*/amnest*/delir*/halluc*/induced/related/poison*/excess/liver,
        excess*/heavy/harmful alcohol/drinking, caused by alcohol/ethanol, due to alcohol, fetal/foetal alcohol,
        alcohol and/or drug*/substance*, drinking problem, problem/heavy/binge drink*, drunkenness,
        delirium tremens, dipsomani*, wernicke* enceph*/enzeph*/korsako*, audit c/10/score,
        disorders identification test, cage questionnaire/score, ciwa, carbohydrate deficient,
        ethyl glucuronid*/sulfate, ethylglucuronid*, phosphatidylethanol, peth, disulfiram, acamprosat*,
        nalmefen*, antabus*, campral, selincro"""),
    TopicRule(_ETHANOL, near=_MISUSE),
    TopicRule(_ETHANOL, near=_CAUSED, words_between=2),
    TopicRule(_ETHANOL, near=_SAMPLE),
    TopicRule(
        _ETHANOL,
        near="prevention, problem*, counsel*, service*, program*, team, intervention*, treatment, liaison, toxic",
    ),
)

_OPIOID = """opioid*, opiate*, opiat, opium, morphin*, diamorphin*, codein*, fentanyl*, oxycod*, hydrocod*,
    hydromorph*, oxymorph*, tramadol"""
_OPIOIDS = (
    TopicRule("""heroin, heroine, heroina, eroina, heroinabh*, heroinkonsum*, methadon*, metadon*, levomethadon*,
        polamidon, buprenorphin*, buprenorfin*, lofexidin*, brixadi, bunavail, buprenex, temgesic, buvidal,
        espranor, kloxxado, lucemyra, methadose, narcan, nyxoid, physeptone, prenoxad, probuphine, revia,
        sublocade, suboxone, subutex, vivitrol, zubsolv,
        opioid/opiate depend*/substitution/agonist/replacement/maintenance, opioid treatment program*,
        medication assisted treat*, OUD, moud, opioidabh*, opiatabh*, opiatentzug*, opioidentzug*,
        substitutionsbehandlung, acetylmorphin*, monoacetylmorphin*"""),
    TopicRule("naloxon*, naltrexon*", unless="oxycod*, tilidin*, pentazocin*, targin*, bupropion, morphine sulfate"),
    TopicRule(_OPIOID, near=_MISUSE),
    TopicRule(_OPIOID, near=_CAUSED, words_between=2),
    TopicRule(_OPIOID, near="urine, urin, meconium, saliva, in hair, screen*"),
)

_DRUG = """cannabis, cannabinoid*, marijuan*, marihuan*, hashish, haschisch, amphetamin*, amfetamin*, ketamin*,
    inhalant*, volatile solvent*, sedativ*, hypnotic*, anxiolytic*, barbiturat*, benzodiazepin*, stimulant*,
    psychostimulant*, khat, kratom, ghb, narcotic*, cathinon*, mescalin*, methaqual*, psychoactive, crack,
    dissociative drug"""
_DRUGS = (
    TopicRule("""substance use/related/induced, psychoactive substance*, polysubstance, polydrug, SUD, addict*,
        drug screen*/user*/habit*/seeking/depend*, dependent drug,
        illicit/street/recreational/injecting/injects/illegal drug*, intravenous/iv drug use*, ivdu, ivda, pwid,
        needle exchange, drug and/or alcohol, urine drug*/tox*, toxicology screen*, tox screen, utox, dast,
        narcotics anonymous, neonatal abstinence/withdrawal, drogen*, polytoxik*, suchterkrank*, suchtkrank*,
        suchtklinik*, suchtmedizin*, suchtberatung*, suchttherap*, entzugsbehandlung*, entwohnungsbehandlung*,
        abhangigkeitssyndrom*, toxicoman*, toxicodepend*, tossicodipend*, drogodepend*, drogadic*, cannabis*,
        marijuan*, marihuan*, THC, tetrahydrocannabin*, methamphet*, metamfet*, crystal meth, mdma,
        methylenedioxy*, ecstasy, hallucinogen*, lsd, lysergi*, psilocyb*, phencyclidin*, benzoylecgonin*,
        stimulant/inhalant use, glue sniff*, vareniclin*, champix, chantix"""),
    TopicRule("cocain*, kokain*", unless="topical, nasal solution, eye drops, epistaxis"),
    TopicRule(_DRUG, near=_MISUSE),
    TopicRule(_DRUG, near=_CAUSED, words_between=2),
    TopicRule(_DRUG, near=_SAMPLE),
    TopicRule("drug, drugs, droga*, drogue*, substance, substances", near=_MISUSE, words_between=2),
)

_INFECTIONS = (
    TopicRule("""sexually transm*, sexuell ubertrag*, sexuellement transm*, transmision sexual, geschlechtskrank*, STD,
        STI, stds, stis, venereal, syphil*, neurosyphil*, sifilis, sifilide, lues connata/latens/serolog*,
        treponem*, gonorr*, gonokok*, gonococ*, neisseria gon*, chlamydia*, chlamydien*, clamidia, trachomatis,
        ct ng/gc naat/pcr/dna/rna, gc/ng ct naat/pcr/dna/rna,
        lymphogranuloma ven*, granuloma inguinale, donovanos*, chancr*, ulcus molle, ducreyi, trichomon*,
        genital/anogenital/anal wart*, feigwarz*, condylom*, kondylom*, mycoplasma genital*, ureaplasma*,
        reagin ab, vdrl, rpr, tpha, tppa, fta abs, tabes, tabetic, pubic lice, hsv 2, hsv2,
        herpes simplex virus 2, herpes simplex type 2, nongonococcal, sexual health, genitourinary medicine"""),
    TopicRule(
        "hpv, papillomavir*, papilloma virus",
        unless="""vaccin*, impf*, immuni*, quadrivalent, bivalent, valent, nonavalent, gardasil, cervarix,
        unspecified formulation""",
    ),
    TopicRule(
        "herpes, herpesviral, herpetic, hsv",
        near="genital*, anogenital, urogenital, vulv*, penis, penile, perianal, cervicitis, vagin*",
    ),
)

_SEXUALITY = (
    TopicRule("""contracep*, kontrazept*, verhutung*, antikonzept*, anticoncep*, contraccett*, antibabypille,
        pille danach, birth control, family planning, morning after pill, intrauterine dev*/system, iud, iucd,
        intrauterinpessar, kupferspirale, hormonspirale, condom, condoms, kondom*, spermicid*, cervical cap,
        tubal ligation/steril*/occlu*, ligation of fallop*, female/male/elective/laparoscopic/previous sterili*,
        sterili* procedure/status, for sterili*, vasectom*, vasektom*, vasovasost*"""),
    TopicRule(
        """desogestrel, dienogest, drospirenon*, estetrol, ethinyl estradiol, ethinylestradiol, ethynodiol*,
        etonogestrel, gestoden*, levonorgestrel, medroxyprogest*, mestranol, mifepriston*, misoprostol,
        nonoxynol*, norelgestromin, norethindron*, norethisteron*, norgestimat*, norgestrel, segesteron*,
        ulipristal, clomiphen*, clomifen*, follitropin*, menotropin*, avanafil, vardenafil, flibanserin,
        dapoxetin*""",
        unless="diclofenac, menopaus*",
    ),
    TopicRule("""addyi, annovera, cerazette, cerelle, cilest, clomid, depo provera, ellaone, gedarel, implanon, jaydess,
        junel, kyleena, levitra, levonelle, liletta, loestrin, marvelon, microgestin, microgynon, microlut,
        micronor, mifegyne, mifeprex, mirena, natazia, nexplanon, norlevo, nuvaring, opill,
        ortho evra/tri/cyclen/novum, paragard, plan b one, qlaira, rigevidon, sayana, seasonale, seasonique,
        slynd, sprintec, stendra, viagra, xulane, yasminelle"""),
    TopicRule("yasmin, yaz, ella, camila, errin, skyla, evra, plan b", near=_DOSE, words_between=3),
    TopicRule("sildenafil, tadalafil, cialis", unless="pulmonary, pulmonal*, revatio, adcirca, prostat*"),
    TopicRule("""abortion*, abortus, abortifacient*, aborto, avortement, abtreibung*, schwangerschaftsabbruch*,
        termination/interruption of preg*, pregnancy terminat*, interruptio, interruption volontaire, feticide,
        dilat* and evac*, infertil*, subfertil*, fertility, unfruchtbar*, kinderwunsch*, procreat*, oligosperm*,
        azoosperm*, in vitro fertil*, ivf, icsi, inseminat*, embryo transfer*, oocyte*, egg retrieval,
        ovulation induc*, sperm, spermatozoa, spermiogram*, semen"""),
    TopicRule("""erectile, erektil*, erectil, impoten*,
        sexual dysf*/desire/arous*/aversion/dis*/problem*/orient*/behav*/partner*/activ*/intercourse,
        sexually active, unprotected sex/intercourse, orgasm*, anorgasm*, dyspareun*, vaginism*, libido,
        ejaculat*, gender dysph*/incong*/ident*/affirm*/reassign*, sex reassign*, geschlechtsdysph*,
        geschlechtsinkong*, geschlechtsangleich*, transgend*, transsex*, transvest*, bisexual*, homosexu*,
        lesbian*, sex with men, sex worker"""),
)

_PREGNANCY = (
    TopicRule("""preg, upreg, pregnan*,
        schwanger*, fruhschwanger*, risikoschwanger*, embaraz*, enceinte, grossesse*, gravid*,
        multigravid*, primigravid*, multipar, multipara, multiparity, multiparous, primipar*,
        gravidity and parity, prenatal*, antenatal*, pranatal*, obstetric*, geburtshilf*, mutterpass*, gestation*,
        trimester*, trimenon, maternity, maternal care, midwi*, hebamm*, fetal, foetal, fetus*, foetus*,
        fetomaternal, amniot*, amniocent*, amniozent*, chorioamn*, chorionic vill*, placent*, plazenta*,
        oligohydramn*, polyhydramn*, fundal height, nuchal transl*, crown rump, biparietal, cardiotoc*, eclamp*,
        eklamp*, preeclamp*, praeklamp*, hellp, miscarr*, fehlgeburt*, blighted ovum, stillbirth*, stillborn,
        totgeburt*, hydatidiform, products of conception, cervical cerclage, tocoly*"""),
    TopicRule("""childbirth*, entbindung*, accouchement, parto, parturi*, cesarean*, caesarean*, cesarea, c section,
        kaiserschnitt*, sectio, episiotom*, breech, dystocia, cephalopelvic, rupture of membranes,
        of/during/preterm/premature/false/obstructed/prolonged/precipitate/spontaneous/long labor/labour,
        following/complicating delivery, water birth, normal/term delivery, maternal hypertension/diabetes,
        labor/labour pain*/induc*/ward, labor/labour and del*, antepartum, intrapartum, peripartum, postpartum,
        post partum, postnatal care/visit/depression/examination, puerper*, wochenbett*, lochia*, lactation,
        live birth, liveborn, home/preterm/term birth"""),
    TopicRule(
        "delivery, delivered, deliveries",
        near="""presentation, vaginal, breech, forceps, vacuum, ventouse, preterm, premature, baby, twin*,
        instrumental, perine*, cephalic, spontaneous, outcome""",
        words_between=2,
    ),
    TopicRule("choriogonadotropin, chorionic gonadotrop*, hcg, bhcg", unless="tumor, tumour"),
)

_VIOLENCE = (
    TopicRule("""violence, violences, violencia, violenza, hausliche*/sexuelle*/sexualisierte*/korperliche* gewalt,
        gewaltopfer, sexuelle* missbrauch*, vergewalt*, misshandl*, kindesmiss*, kindeswohlgef*, maltrat*,
        maltreat*, maltrait*, mistreat*, rape, raped, incest, molest*, battered, shaken baby/infant,
        non accidental, nonaccidental, human/sex traffick*, forced labor/labour/sexual/marriage,
        sexual exploit*/trauma, genital mutil*/cutting, fgm, assault*, torture*, folter*, stalking,
        coercive control, perpetrator*, victim of crime/abuse/bullying, history of abuse, HARK, hits score,
        abuse assessment, child protection, protective services, safeguarding, marac, ipv screen*, victim of dv,
        homicid*, women s shelter/refuge, frauenhaus"""),
    TopicRule(
        "abuse, abused, abusive, abuso, abus, neglect, neglected, cruelty, exploitation",
        near="""victim*, child*, infant, adult*, elder*, sexual*, sexuel*, physical*, emotional*, psychological*,
        spous*, partner*, domestic, parent*, husband, wife, marital, verbal*, financial, caregiver, relationship""",
        words_between=1,
        unless="substance*/drug/alcohol abuse",
    ),
    TopicRule("child/sexual/physical/partner/domestic abuse"),
)

_SICKLE_CELLS = (
    TopicRule("""sickle*, sickling, sichelzell*, drepanocyt*, drepanocit*, falciform*, hbss, hbsc, hb ss/sc/s,
        hemoglobin/haemoglobin/hamoglobin s/ss/sc, hemoglobin/haemoglobin/hb electrophoresis, crizanlizumab,
        voxelotor, adakveo, casgevy, endari, lyfgenia, oxbryta, siklos, droxia"""),
)

_GENETIC_DISEASES = (
    TopicRule("""hereditary, hereditar*, hereditair*, inherited, erblich*, erbkrank*, familial, autosomal*, x linked,
        genetic disease*/disorder*/syndrome*/condition*, inborn error*, chromosom*, autosome*,
        balanced transloc*/rearrang*, trisom*, monosom*, triploid*, mosaicism, deletion syndrom*, microdeletion*,
        microduplication*, 22q11*, fragile x, klinefelter*,
        down/downs/turner/turners/edwards/williams/lynch/usher/hunter/hurler/alport/noonan syndrom*,
        down/turner/edward/noonan s syndrom*, ullrich turner, patau*, prader willi, angelman*, digeorge,
        velo cardio facial, di george, cri du chat"""),
    TopicRule("""huntington*, cystic fibros*, mukoviszid*, mucoviscid*, fibrosis quistica, fibrosi cistica, marfan,
        marfans, ehlers danlos, loeys dietz, thalass*, talasem*, talassem*, hemophili*, haemophili*, hamophili*,
        hemofili*, emofili*, hemoglobinopath*, haemoglobinopath*, spherocytosis, ataxia telangiect*,
        willebrand* dis*/syndrom*, neurofibromatos*, muscular/myotonic dystroph*, muskeldystroph*, duchenne,
        spinal muscular atroph*, spinale muskelatroph*, friedreich*, spinocerebellar ataxia,
        onset cerebellar ataxia, charcot marie, tuberous scleros*, hippel lindau, li fraumeni, peutz jeghers,
        hnpcc, polyposis coli, adenomatous polyposis, multiple endocrine neoplas*, polycystic kidney, adpkd,
        osteogenesis imperf*, achondroplas*, epidermolysis bullosa, albinism, retinitis pigment*, stargardt*,
        choroideremia, vitelliform, corneal/retinal/macular/cone/rod/choroidal/vitreoretinal dystroph*,
        severe combined immun*, wiskott*, fanconi anemia/anaemia, phenylketonur*, PKU, tay sachs,
        wilson/wilsons disease, wilson s disease, morbus wilson, hemochromatos*, haemochromatos*, hamochromatos*,
        gaucher*, fabry*, pompe disease, niemann pick, galactosem*, galactosaem*, maple syrup urine,
        mucopolysacchar*, glycogen/lipid/lysosomal storage, sphingolipidos*, gangliosidos*, leukodystroph*,
        adrenoleukodystroph*, homocystinur*, cystinosis, cystinur*, porphyria, porphyrie, antitrypsin def*/mangel,
        g6pd def*, phosphate dehydrogenase def*, ivacaftor, nusinersen, risdiplam, kaftrio, kalydeco, orkambi,
        spinraza, symdeko, trikafta, zolgensma"""),
)

# What only an analysis shows. ``classification`` recognises names of tests, where single words mean more.
_GENETIC_TESTS = (
    TopicRule("""genetic test*/analys*/result*/report*/counsel*/screen*/suscept*/predisp*/carrier*/marker*/panel,
        genetische* untersuch*/analys*/befund/berat*, humangenet*, molekulargenet*, gentest*, test genetique,
        prueba genetica, karyotyp*, kariotyp*, caryotyp*, cytogenet*, zytogenet*, chromosom* analys*/microarray,
        chromosomenanalys*, array cgh, comparative genomic, keimbahn*, germline, exome/exom/genome sequ*,
        whole genome/exome, next generation sequ*, pathogenic variant*, pathogene variante*,
        variant of uncertain/unknown significance, heterozyg*, homozyg*, carrier screen*/testing, paternity test*,
        vaterschaftstest, polygenic, pharmacogen*, pharmakogen*, NIPT, noninvasive prenatal test*/screen*,
        invasive prenatal test*/screen*, cell free fetal/foetal dna, cag/cgg/trinucleotide repeat*, hla b27/typ*,
        hla b 27/5701/57, factor/faktor v leiden, g20210a, c677t, c282y, brca*, mlh1, msh2, msh6, pms2, palb2,
        chek2, mthfr, cftr gene/mutation*, fmr1, smn1, cyp2c19, cyp2c9, cyp2d6, dpyd, slco1b1, ugt1a1,
        tpmt genotyp*, apoe genotyp*/e4, apolipoprotein e genotyp*, jak2, bcr abl*, 13910c, microarray cgh,
        gene mutation*/panel"""),
    TopicRule(
        "gene, genes, exon",
        near="mutation*, deletion*, duplication*, variant*, allele*, carrier*, sequencing, analysis",
        words_between=2,
        unless="virus, viral, sars, resistance, bacteri*, rrna",
    ),
)

RULES = {
    "HIV": _HIV,
    "PSY": _MENTAL_HEALTH,
    "PSYTHPN": (TopicRule("psychotherapy note*/session*/progress, psychotherapieprotokoll*"),),
    "COGN": _DEMENTIA,
    "DVD": _DEVELOPMENT,
    "ETHUD": _ALCOHOL,
    "OPIOIDUD": _OPIOIDS,
    "SUD": _DRUGS,
    "STD": _INFECTIONS,
    "SEX": _SEXUALITY,
    "PREGNANT": _PREGNANCY,
    "SDV": _VIOLENCE,
    "SICKLE": _SICKLE_CELLS,
    "GDIS": _GENETIC_DISEASES,
    "genetics": _GENETIC_TESTS,
}
"""The rules of each topic: a label, or the category ``genetics``."""

MISLEADING = """st/segment/respiratory/marrow/cns depression,
    myocardial/cardiac/circulatory/ventilatory/scleral/plateau/articular depression, st t depression,
    nervous system depression, depression of nasal/bone/skull/respir*/st, depression/depressed fracture*,
    depressed skull/nasal/scar/ejection/lv/left/st/reflex*/level/consciousness, lithium batter*/ion/heparin*,
    GAD 65/ab/antibod*/autoantibod*, anti/decarboxylase GAD, suicide bomber, philadelphia chromosom*,
    blood pressure, OCD lesion*, withdrawal of drug therapy, schizocyt*, schizont*,
    not associated with childbirth, autistic carer/parent, non/no/nicht alcoholic*/alkoholisch*,
    alcohol swab*/wipe*/pad/pads/free/prep/dehydrogenase/ablation/septal,
    isopropyl/benzyl/rubbing/polyvinyl/cetyl/stearyl/methyl alcohol, not due to alcohol, clinical audit,
    audit c arm, abuse deterrent, no abuse, drug induced/eluting/resistan*/allergy,
    hearing/walking/mobility/visual AIDS, hiv negative donor, klinikum/hopital/hospital/paris SUD, STD dev*,
    falciform lig*, lig/ligament*/legamento falciform*, sickle knife/shaped, seed/oilseed rape,
    rape seed/pollen/oil/ige, huntington hospital/memorial/health/beach/park, chlamydia/chlamydial pneum*/psitt*,
    brucella abortus, condom catheter, non/not/exclude pregnan*, rule out pregnancy,
    if you are/become pregnant, if pregnant, before becoming pregnant,
    fetal/foetal hemoglobin/haemoglobin/calf/bovine, drug/oxygen/insulin delivery, delivery system/device,
    unilateral/hemispatial/visual/spatial/sensory/self neglect, post traumatic stress fracture"""
"""Phrases that only look like a topic. Their words are skipped."""

DENIALS = """no, denies, denied, none, never, negative for, not done/applicable, screening declined, kein, keine,
    verneint"""
FILLERS = "any, and, or, of, history, known, prior, past, current, signs, evidence, ideation, thoughts, symptoms"
"""Words that a sentence may have beside a denial and the thing that it denies."""
NEVER_DENIED = frozenset({"HIV", "STD", "SICKLE", "genetics"})
"""For these topics, even a negative result shows that somebody was tested."""


# --- Recognising topics -----------------------------------------------------------------------------------------------
# Each sentence of a text is judged by itself.


GENETICS = "genetics"
"""A topic like the labels, but it is a category."""

_KEY_LETTERS = 4
_ACCENTS = re.compile("[\u0300-\u036f]")
# A pattern that begins with letters is found much faster than one that begins with a word boundary.
_CAPITALS = re.compile("|".join(rf"{word}\b(?<!\w{word})" for word in CAPITALS.split()))
# Pictures within a text: among so many random letters any short word can be found.
_ENCODED = re.compile(r"(?<![A-Za-z0-9+/=])[A-Za-z0-9+/=]{200,}")
# After a short word, a point may mark an abbreviation, as in "Lig. falciforme".
_SENTENCE_END = re.compile(r"[.!?](?<=\w{4}.)\s|;")
_BETWEEN_WORDS = re.compile(rf"[^\w{BETWEEN_ELEMENTS}]+")
PIECE_CHARACTERS = 1 << 16
_OVERLAP_CHARACTERS = 1_000
_PIECE_END = re.compile(rf"{_SENTENCE_END.pattern}|{BETWEEN_ELEMENTS}")
_GAP = re.compile(r"[\s,]")


class _Place(NamedTuple):
    """Where a sentence has a phrase: the numbers of its first word and of the word after it."""

    start: int
    end: int


_Phrase = tuple[str, ...]
_Places = dict[str, list[_Place]]
"""The places of the phrases of each list of words, in the order of the sentence."""


def find_sensitive_topics(text: str, codes: Iterable[tuple[str, str]]) -> set[str]:
    """Return the topics that a text and codes (system and code) are about, by their labels, and ``GENETICS``."""
    found = {topic for system, code in codes for topic in _topics_of_code(system, code)}
    for piece in _pieces(text):
        for sentence in set(_sentences(piece)):
            words = sentence.split()
            if places := _places(words):
                found.update(_topics(words, places))
    return found


def _pieces(text: str) -> Iterator[str]:
    """Yield a long text in pieces, so that no copy of it is large, and no call keeps other threads waiting.

    A piece ends with a sentence. Where a sentence is too long for that, such as a whole table, the pieces overlap by
    more than any phrase. A word that would rule a label out may then lie in another piece, which only adds a label.
    """
    start = 0
    while len(text) - start > PIECE_CHARACTERS:
        middle, limit = start + PIECE_CHARACTERS // 2, start + PIECE_CHARACTERS
        if end := _PIECE_END.search(text, middle, limit):
            yield text[start : end.end()]
            start = end.end()
        else:
            yield text[start : _next_gap(text, limit)]
            start = _next_gap(text, limit - 2 * _OVERLAP_CHARACTERS)
    yield text[start:]


def _next_gap(text: str, at: int) -> int:
    """Return where the word at a place ends, so that no half of it is taken for a word."""
    gap = _GAP.search(text, at, at + _OVERLAP_CHARACTERS)
    return gap.start() if gap else at


def _sentences(text: str) -> list[str]:
    """Return the sentences of a text in lower case, without accents, and with only blanks between words."""
    text = BETWEEN_ELEMENTS.join(" ".join(each.split()) for each in dict.fromkeys(text.split(BETWEEN_ELEMENTS)))
    text = _ENCODED.sub(" ", text).replace("_", " ")
    return _BETWEEN_WORDS.sub(" ", _SENTENCE_END.sub(BETWEEN_ELEMENTS, _folded(text))).split(BETWEEN_ELEMENTS)


def _folded(text: str) -> str:
    """Remove letter case and accents. Read ae, oe and ue like a, o and u, because older systems write umlauts so."""
    # A suffix keeps "AIDS" apart from "aids" after the case is gone. The word lists are folded in the same way.
    text = _CAPITALS.sub(r"\g<0>0capitals", text.replace("\N{SOFT HYPHEN}", ""))
    if not text.isascii():
        text = _ACCENTS.sub("", unicodedata.normalize("NFKD", text))
    return text.casefold().replace("ae", "a").replace("oe", "o").replace("ue", "u")


def _places(words: list[str]) -> _Places:
    """Find all listed phrases in a sentence, except those that overlap a misleading one."""
    places: _Places = {}
    index = _index()
    for start, word in enumerate(words):
        for first, phrases in index.get(word[:_KEY_LETTERS], ()):
            if _is_word(first, word):
                for rest, listed in phrases:
                    end = start + 1 + len(rest)
                    if end <= len(words) and all(map(_is_word, rest, words[start + 1 : end], strict=True)):
                        places.setdefault(listed, []).append(_Place(start, end))
    if MISLEADING not in places:
        return places
    skipped = _covered(places.pop(MISLEADING))
    kept = {listed: [each for each in found if skipped.isdisjoint(range(*each))] for listed, found in places.items()}
    return {listed: found for listed, found in kept.items() if found}


def _is_word(listed: str, word: str) -> bool:
    return word.startswith(listed[:-1]) if listed[-1] == "*" else word == listed


def _topics(words: list[str], places: _Places) -> set[str]:
    found: _Places = {}
    for listed in places:
        for topic, rule in _rules().get(listed, ()):
            if rule.unless not in places:
                found.setdefault(topic, []).extend(_pairs(rule, places) if rule.near else places[listed])
    topics = {topic for topic, each in found.items() if each}
    if topics and DENIALS in places and _is_denial(words, [place for each in found.values() for place in each], places):
        return topics & NEVER_DENIED
    return topics


def _pairs(rule: TopicRule, places: _Places) -> Iterator[_Place]:
    """Yield where a word of a rule is near one of its other words, in either order."""
    sides = places[rule.words], places.get(rule.near, [])
    latest: dict[int, _Place] = {}
    for place, side in sorted((place, side) for side, found in enumerate(sides) for place in found):
        other = latest.get(1 - side)
        if other and 0 <= place.start - other.end <= rule.words_between:
            yield _Place(other.start, place.end)
        latest[side] = place


def _is_denial(words: list[str], named: list[_Place], places: _Places) -> bool:
    """Tell whether a sentence only denies what it names: "denies anxiety or depression", "PHQ-9 not done".

    A sentence that says anything more keeps its labels, because a missing label does more harm than a wrong one.
    """
    if places[DENIALS][0].start:
        # In "Depression, anxiety: none", the denial may mean only the last one.
        named = [max(named, key=lambda place: place.end - place.start)]
    return len(_covered([*named, *places[DENIALS], *places.get(FILLERS, ())])) == len(words)


def _covered(places: Iterable[_Place]) -> set[int]:
    return {at for place in places for at in range(*place)}


@cache
def _rules() -> dict[str, list[tuple[str, TopicRule]]]:
    """Return the rules with their topics, by their words."""
    found: dict[str, list[tuple[str, TopicRule]]] = {}
    for topic, rules in RULES.items():
        for rule in rules:
            found.setdefault(rule.words, []).append((topic, rule))
    return found


@cache
def _index() -> dict[str, list[tuple[str, list[tuple[_Phrase, str]]]]]:
    """Sort all phrases by their first letters and their first word, so that a word is compared with few of them."""
    lists = {listed for rules in RULES.values() for rule in rules for listed in (rule.words, rule.near, rule.unless)}
    by_first: dict[str, list[tuple[_Phrase, str]]] = {}
    for listed in (lists - {""}) | {MISLEADING, DENIALS, FILLERS}:
        for entry in _folded(listed).split(","):
            for phrase in product(*(word.split("/") for word in entry.split())):
                by_first.setdefault(phrase[0], []).append((phrase[1:], listed))
    index: dict[str, list[tuple[str, list[tuple[_Phrase, str]]]]] = {}
    for first, phrases in by_first.items():
        index.setdefault(first.rstrip("*")[:_KEY_LETTERS], []).append((first, phrases))
    return index


# --- Codes ------------------------------------------------------------------------------------------------------------
# These codes of diagnoses, procedures and tests show a topic if a system sends no names.
#
# ICD-10-CM and ICD-9-CM (US National Center for Health Statistics), and ICD-10-PCS, HCPCS Level II and MS-DRG (US
# Centers for Medicare & Medicaid Services) are in the public domain. ``loinc_types.json`` has LOINC's licence.
# SNOMED CT, RxNorm and CPT have licences of their own, so their codes are left out. Of ATC, the table only refers to
# groups of medicines by their codes.
#
# An entry is the beginning of a code without its point, or a range of beginnings. ``?`` is any character.


_CODES = {
    "ICD-10": {
        "HIV": "B20-B24 B9735 F024 O987 R75 Z114 Z206 Z21 Z717 Z830",
        # In T36 to T65, the sixth character gives the intent: 2 is self-harm, and 3 is an assault.
        "PSY": "F2 F3 F40-F48 F5 F6 F9 R4585 R4588 T1491 T36-T65??2 T36-T65?2X T71??2 X6 X7 X80-X84 Z046 Z133 Z730 "
        "Z818 Z865 Z915",
        "COGN": "F0 G30 G310 G3183 G3184",
        "DVD": "F7 F8",
        "ETHUD": "E244 F10 G312 G621 G721 I426 K292 K70 K852 K860 O354 O9931 P043 Q860 R780 T510 Y90 Y91 Z502 Z6372 "
        "Z714 Z721 Z811",
        "OPIOIDUD": "F11 R781 T400 T401 T403",
        "SUD": "F12-F16 F18 F19 F55 O9932 P044 P961 R782-R785 T405 T407-T409 T4362 T4364 T4365 Z503 Z715 Z722 Z813 "
        "Z814 Z864",
        "STD": "A5 A60-A64 O981-O983 R8781 R8782 Z113 Z202 Z224",
        "SEX": "F52 F64-F66 N46 N52 N53 N97 N98 O04 O07 R6882 Z30 Z31 Z332 Z640 Z70 Z725 Z793 Z87890 Z975 Z985",
        "PREGNANT": "F53 N96 O Z32-Z37 Z39 Z3A Z875",
        "SDV": "N9081 O9A3 O9A4 O9A5 T36-T65??3 T36-T65?3X T71??3 T74 T76 X85-X99 Y00-Y09 Z044 Z045 Z047 Z0481 Z0482 "
        "Z614-Z616 Z6281 Z654 Z69 Z9141 Z9142",
        "SICKLE": "D57 H3681 H3682",
        "GDIS": "D55 D56 D58 D66 D67 D680 D6851 D6852 D810-D812 E70-E72 E740 E742 E75-E77 E7801 E791 E800-E802 E830 "
        "E831 E84 E8801 G10 G11 G120 G121 G600 G71 H185 H355 N07 Q780 Q796 Q81 Q85 Q871 Q874 Q9 Z14 Z15",
        "genetics": "Q9 Z137 Z14 Z15 Z3143 Z3144 Z315 Z8481",
    },
    "ICD-9": {
        "HIV": "042 79571 V08",
        "PSY": "295-298 300 301 306-309 311-314 E95 V6284 V790",
        "COGN": "290 294 3310 3311 33182",
        "DVD": "299 315 317-319",
        "ETHUD": "291 303 3050 5710-5713 V113 V791",
        "OPIOIDUD": "3040 3055",
        "SUD": "292 304 3052-3059",
        "STD": "0541 07811 091-099 V016 V745",
        "SEX": "302 606 60784 628 635 V25 V26",
        "PREGNANT": "63-67 V22-V24 V27 V28",
        "SDV": "9955 9958 E96 V154 V6110 V6111 V7181",
        "SICKLE": "28241 28242 2825 2826",
        "GDIS": "270 2770 2824 2860 2861 3334 3340 3591 3592 758 7595 75982 75983 V83 V84",
        "genetics": "V263 V83 V84",
    },
    "ICD-10-PCS": {
        "PSY": "GZ",
        "SUD": "HZ",
        "SEX": "0UL5 0UL6 0UL7 0VLN 0VLP 0VLQ 10A",
        "PREGNANT": "10 4A0H 4A1H BY",
    },
    "HCPCS": {
        "HIV": "G0432-G0435 G0475 J0739 J0741 J1746 J1961",
        "PSY": "G0176 G0177 G0410 G0411 G0444 G8431 G8510 H0004 H0017-H0019 H0023-H0025 H0031 H0032 H0035-H0046 "
        "H2000-H2033 S9480-S9485",
        "ETHUD": "G0396 G0397 G0442 G0443 G2011 G9621",
        "OPIOIDUD": "G1028 G2067-G2080 G2086-G2088 G2172 G2213 G2215 G2216 H0020 H0033 J0570-J0578 J0592 J2315 Q9991 "
        "Q9992",
        "SUD": "G0480-G0483 G0659 H0001 H0003 H0005-H0016 H0021 H0022 H0026-H0029 H0047-H0050 H2034-H2036 S9475 "
        "T1006-T1012",
        "SEX": "A4261 A4264 A4266-A4269 J1050 J7294-J7307 S0190 S0191 S0199 S2260-S2267 S4011-S4042 S4981 S4989 S4993",
        "PREGNANT": "H1000-H1005 S9436-S9439",
        "SICKLE": "J0791 S3850",
        "genetics": "G9143 S0265 S3800-S3870",
    },
    "ATC": {
        "HIV": "J05AE0 J05AE10 J05AF09 J05AF13 J05AG J05AJ J05AR J05AF01-J05AF07 J05AX07-J05AX09 J05AX12 J05AX23 "
        "J05AX29 J05AX31",
        "PSY": "N05A N05B N06A N06BA N06C",
        "COGN": "N06D",
        "ETHUD": "N07BB",
        "OPIOIDUD": "N07BC",
        "SEX": "G02B G03A G03G G03XB G04BE",
        "SICKLE": "B06AX01 B06AX03",
    },
    "MS-DRG": {
        "HIV": "969 970 974-977",
        "PSY": "876 880-887",
        "SUD": "894-897",
        "SEX": "770 779",
        "PREGNANT": "765-770 774-788 796-798 805-807 817-819 831-833",
    },
}
_LOINC_OF = {
    "HIV": "5221-7 7917-8 7918-6 9836-8 20447-9 24013-5 25836-8 25842-6 29541-0 29893-5 31201-7 48345-3 56888-1 "
    "62469-2 75622-1 80203-3 89365-1 24467-3 8123-2 54218-3",
    "PSY": "44249-1 44261-6 55757-9 55758-7 69737-5 70274-6 89204-2 89206-7",
    "COGN": "72106-8",
    "ETHUD": "72109-2 75626-2",
    "SEX": "76690-7",
    "SDV": "76501-6",
}
_LOINC = {code: topic for topic, codes in _LOINC_OF.items() for code in codes.split()}

_SYSTEMS = {
    "ICD-10-PCS": r"icd-?10-?pcs|\.113883\.6\.4\Z|cms\.gov/Medicare/Coding/ICD10\Z",
    "ICD-10": r"icd-?10|\bi10|\.113883\.6\.(?:3|90)\Z|\b1\.2\.276\.0\.76\.5\.",
    "ICD-9": r"icd-?9|\bi9|\.113883\.6\.(?:2|42|103)\Z",
    "HCPCS": r"hcpcs|\.113883\.6\.(?:14|285)\Z",
    "MS-DRG": r"ms-?drg",
    "ATC": r"\batc\b|\.113883\.6\.73\Z",
}
_SYSTEM = re.compile("|".join(f"({each})" for each in _SYSTEMS.values()), re.IGNORECASE)
_DIAGNOSIS = re.compile(r"[A-TV-Z][0-9][0-9AB](?:\.?[0-9A-Z]{1,4})?")
_LOCAL_HIV_TEST = re.compile(r"HIV(?!ES?(?![A-Z]))")
"""Such as HIVPCR and HIVEIA, but not the reaction HIVES."""
_AFTER_DIAGNOSIS = "+*!†-. "
"""Marks of ICD-10, such as in F32.-, and the blanks that databases add."""
_RANGE = re.compile(r"((?:[A-Z][0-9]{2}[A-Z]{2}|[A-Z])?)([0-9]+)-\1([0-9]+)(.*)")


def is_known_code(system: str, code: str) -> bool:
    """Tell whether the tables would show it if the code of a diagnosis or medicine had a topic."""
    return bool(_table_of(system, code.upper().rstrip(_AFTER_DIAGNOSIS)) or _topics_of_code(system, code))


def _topics_of_code(system: str, code: str) -> list[str]:
    """Return the topics that a code shows."""
    if code in _LOINC:
        return [_LOINC[code]]
    if code in LOINC_TOPICS:
        return LOINC_TOPICS[code].split()
    if name := name_of_coding(system, code):
        return [*find_sensitive_topics(name, ())]
    code = code.upper().rstrip(_AFTER_DIAGNOSIS)
    if _LOCAL_HIV_TEST.match(code):
        return ["HIV"]
    patterns = _patterns(_table_of(system, code))
    return [topic for topic, pattern in patterns.items() if pattern.match(code.replace(".", ""))]


@lru_cache(maxsize=4096)
def _table_of(system: str, code: str) -> str:
    """Return the table that has the code; empty if there is none."""
    named = _SYSTEM.search(system)
    table = list(_SYSTEMS)[named.lastindex - 1] if named and named.lastindex else ""
    if table == "ICD-9":
        # ICD-9 also has procedures, such as 31.1, and their point comes earlier.
        return "" if code[2:3] == "." else table
    if table not in ("", "ICD-10"):
        return table
    # Systems name ICD-10 in many ways, so a code with its point in the right place is one too.
    return "ICD-10" if _DIAGNOSIS.fullmatch(code) and (table or not system or code[3:4] == ".") else ""


@cache
def _patterns(table: str) -> dict[str, re.Pattern[str]]:
    entries = _CODES.get(table, {})
    return {topic: re.compile("|".join(map(_pattern, codes.split()))) for topic, codes in entries.items()}


def _pattern(entry: str) -> str:
    if found := _RANGE.fullmatch(entry):
        letter, first, last, rest = found.groups()
        numbers = (str(number).zfill(len(first)) for number in range(int(first), int(last) + 1))
        entry = f"{letter}(?:{'|'.join(numbers)}){rest}"
    return re.sub(r"\?(?!:)", ".", entry)
